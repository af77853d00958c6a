/** An error of the server; `kind` is its stable name. */
export declare class NuntwistError extends Error {
    /** @type {string} */
    kind: string;
    /** The details of the error. For a conflict, they include the key's current `version` and
     * `value`. If a server function, a validator or a plugin command raised `Refused`, they include
     * the fields of that exception's `data`. @type {any} */
    data: any;
    /** @param {{message: string, data?: any}} error */
    constructor({ message, data }: {
        message: string;
        data?: any;
    });
}
/** @param {string} kind @param {string} message */
export declare const failure: (kind: string, message: string) => NuntwistError;
/** The error for a wrong argument or option. @param {string} name @param {string} problem */
export declare const invalid: (name: string, problem: string) => NuntwistError;
/** Return the error with which an aborted call fails. A fallback is needed because React Native's
 * `AbortSignal` has neither `reason` nor `throwIfAborted`.
 * @param {AbortSignal} signal */
export declare const abortReason: (signal: AbortSignal) => any;
/** Whether an error is transient, so that the same request may succeed later.
 * @param {any} error */
export declare const isTemporary: (error: any) => boolean;
/** Whether access was denied, so that shown results must be cleared.
 * @param {NuntwistError} error */
export declare const isAboutRights: ({ kind }: NuntwistError) => boolean;
/** Call an application callback. An exception is rethrown in a microtask, so that it is reported
 * without interrupting the client.
 * @param {() => void} call */
export declare const safely: (call: () => void) => void;
/** Run some of the client's bookkeeping. An exception is only logged, because it must not lose the
 * response to a write that has run. Rethrowing it, as `safely` does, would end a Node.js process.
 * @template Result @param {() => Result} call @param {() => void} [onError] */
export declare const guarded: <Result>(call: () => Result, onError?: () => void) => Result | undefined;
/** Make each public method of an object `guarded`, and return the object.
 * @template {object} Part @param {Part} part @param {() => void} [onError] */
export declare const guardMethods: <Part extends object>(part: Part, onError?: () => void) => Part;
