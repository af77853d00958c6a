// The errors with which calls fail.

/** An error of the server; `kind` is its stable name. */
export class NuntwistError extends Error {
  /** @param {{message: string, data?: any}} error */
  constructor({ message, data = {} }) {
    super(message);
    this.name = "NuntwistError";
    /** @type {string} */
    this.kind = data.kind;
    /** The details of the error. For a conflict, they include the key's current `version` and
     * `value`. If a server function, a validator or a plugin command raised `Refused`, they include
     * the fields of that exception's `data`. @type {any} */
    this.data = data;
  }
}

/** @param {string} kind @param {string} message */
export const failure = (kind, message) => new NuntwistError({ message, data: { kind } });

/** The error for a wrong argument or option. @param {string} name @param {string} problem */
export const invalid = (name, problem) => failure("invalid", `"${name}" ${problem}`);

/** Return the error with which an aborted call fails. A fallback is needed because React Native's
 * `AbortSignal` has neither `reason` nor `throwIfAborted`.
 * @param {AbortSignal} signal */
export const abortReason = (signal) =>
  signal.reason ?? Object.assign(new Error("the call was aborted"), { name: "AbortError" });

/** Whether an error is transient, so that the same request may succeed later.
 * @param {any} error */
export const isTemporary = (error) =>
  ["unavailable", "rate_limited", "outcome_unknown", "internal"].includes(error.kind);

/** Whether access was denied, so that shown results must be cleared.
 * @param {NuntwistError} error */
export const isAboutRights = ({ kind }) => kind === "forbidden" || kind === "unauthorized";

/** Call an application callback. An exception is rethrown in a microtask, so that it is reported
 * without interrupting the client.
 * @param {() => void} call */
export const safely = (call) => {
  try {
    call();
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
};

/** Run some of the client's bookkeeping. An exception is only logged, because it must not lose the
 * response to a write that has run. Rethrowing it, as `safely` does, would end a Node.js process.
 * @template Result @param {() => Result} call @param {() => void} [onError] */
export const guarded = (call, onError) => {
  try {
    return call();
  } catch (error) {
    console.error("nuntwist: internal error:", error);
    onError?.();
  }
};

/** Make each public method of an object `guarded`, and return the object.
 * @template {object} Part @param {Part} part @param {() => void} [onError] */
export const guardMethods = (part, onError) => {
  const members = Object.getOwnPropertyDescriptors(Object.getPrototypeOf(part));
  for (const [name, { value: method }] of Object.entries(members)) {
    if (!method || name === "constructor") continue;
    /** @param {unknown[]} args */
    const call = (...args) => guarded(() => method.apply(part, args), onError);
    Reflect.set(part, name, call);
  }
  return part;
};
