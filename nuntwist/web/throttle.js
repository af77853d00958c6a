// The option `throttle` of `set` and `merge`. A throttled write waits in the queue of requests until
// the interval of its key has passed. Meanwhile it is *open*: later calls are combined into it.

import { invalid } from "./errors.js";
import { isObject } from "./values.js";
import { removesFile } from "./write_kinds.js";

/** @import { Call, PendingRequest } from "./requests.js" */

/** With `throttle`, one write or message of a key is sent in this interval. */
export const THROTTLE_MS = 50;
/** A key waits while this many of its writes or messages have no response, so that a slow line does
 * not fill with outdated values. */
export const MAX_UNANSWERED = 10;
/** This many writes of a key within BURST_MS are a burst, for which the console suggests the
 * option. */
const BURST_WRITES = 3;
const BURST_MS = 1000;

/** Throw `invalid` if a throttled write cannot be combined with others.
 * @param {any} operation */
export const checkThrottled = (operation) => {
  const name = ["signal", "if_version", "if_exists"].find((option) => operation[option] != null);
  if (name) throw invalid("throttle", `excludes "${name}"`);
  if (isObject(operation.value?.file) || removesFile(operation)) {
    throw invalid("throttle", 'excludes the field "file": merge only the fields that change');
  }
};

/** Return one merge patch that has the effect of two; undefined if there is none. That is so if the
 * second merges into a field that the first replaces or removes.
 * @param {any} first @param {any} second @returns {object | undefined} */
const combinedPatch = (first, second) => {
  if (!isObject(first) || !isObject(second)) return;
  const fields = new Map(Object.entries(first));
  for (const [name, field] of Object.entries(second)) {
    const mergesAgain = isObject(field) && fields.has(name);
    const combined = mergesAgain ? combinedPatch(fields.get(name), field) : field;
    if (combined === undefined) return;
    fields.set(name, combined);
  }
  return Object.fromEntries(fields);
};

/** The throttled writes of a session. */
export class Throttle {
  #onDue;
  /** The open write of each key. @type {Map<string, PendingRequest>} */
  #open = new Map();
  /** The keys whose interval is running, each with the keys that share it.
   * @type {Map<string, string[]>} */
  #intervals = new Map();
  /** The keys that were sent in this task. They share a timer, so that their next writes are stored
   * and sent together too. @type {string[] | undefined} */
  #sentNow;

  /** @param {() => void} onDue Called when an interval has ended. */
  constructor(onDue) {
    this.#onDue = onDue;
  }

  /** Record a new request. @param {PendingRequest} request */
  add(request) {
    // A key has one open write. If this call could not be combined into it, replacing it closes it.
    if (request.isThrottled) this.#open.set(request.params.key, request);
    else if (request.method !== "publish") this.closeAll();
  }

  /** Find the open write into which a throttled call can be combined, and the value of both.
   * @param {Call} call @returns {{request: PendingRequest, value: any} | undefined} */
  combination({ method, params }) {
    const request = this.#open.get(params.key);
    if (request?.method !== method) return;
    const lifetime = /** @type {const} */ (["ttl_ms", "ephemeral", "keep_ttl"]);
    if (lifetime.some((name) => request.params[name] !== params[name])) return;
    const value =
      method === "set" ? params.value : combinedPatch(request.params.value, params.value);
    if (value !== undefined) return { request, value };
  }

  /** Whether an open write must still wait.
   * @param {PendingRequest} request
   * @param {PendingRequest[]} earlier the writes before it, which have no response */
  holds(request, earlier) {
    const { key } = request.params;
    if (this.#open.get(key) !== request) return false;
    const ofKey = earlier.filter(({ params }) => params.key === key);
    // An earlier write that waits for the outbox begins the key's interval when it is sent.
    const hasUnsent = ofKey.some(({ state }) => state === "queued");
    return this.#intervals.has(key) || hasUnsent || ofKey.length >= MAX_UNANSWERED;
  }

  /** Combine no more calls into a write, because it is about to be sent.
   * @param {PendingRequest} request */
  close(request) {
    if (this.#open.get(request.params.key) === request) this.#open.delete(request.params.key);
  }

  /** Combine no more calls into the waiting writes, and let them be sent at once. */
  closeAll() {
    this.#open.clear();
  }

  /** Begin the interval of a key. @param {string} key */
  noteSent(key) {
    const keys = this.#sentNow ?? this.#beginInterval();
    keys.push(key);
    this.#intervals.set(key, keys);
  }

  #beginInterval() {
    /** @type {string[]} */
    const keys = [];
    this.#sentNow = keys;
    queueMicrotask(() => {
      this.#sentNow = undefined;
    });
    setTimeout(() => {
      for (const key of keys) if (this.#intervals.get(key) === keys) this.#intervals.delete(key);
      this.#onDue();
    }, THROTTLE_MS);
    return keys;
  }
}

/** Tells the developer once what a rate limit does to a drag, and what helps. */
export class ThrottleAdvice {
  /** How often each key was written without `throttle` since `#countedSince`.
   * @type {Map<string, number>} */
  #counts = new Map();
  #countedSince = 0;
  /** @type {WeakSet<PendingRequest>} */
  #inBurst = new WeakSet();
  #hasWarnedOfDelay = false;
  #hasWarnedOfBurst = false;

  /** Record a `set` or `merge` without the option. @param {PendingRequest} request */
  count(request) {
    if (request.stamp > this.#countedSince + BURST_MS) {
      this.#counts.clear();
      this.#countedSince = request.stamp;
    }
    const count = (this.#counts.get(request.params.key) ?? 0) + 1;
    this.#counts.set(request.params.key, count);
    if (count >= BURST_WRITES) this.#inBurst.add(request);
  }

  /** Warn once that a rate limit delays throttled writes. @param {PendingRequest} request */
  noteDelay({ isThrottled, params }) {
    if (!isThrottled || this.#hasWarnedOfDelay) return;
    this.#hasWarnedOfDelay = true;
    console.warn(
      `nuntwist: a rate limit delays the throttled writes of ${params.key}:`,
      'raise "rate" in the rules to 20 a second for each dragged key, or "upload" for large values;',
      "and make no other calls during a drag",
    );
  }

  /** Suggest the option once, if a rate limit has refused a burst.
   * @param {PendingRequest} request */
  noteRefusal(request) {
    if (!this.#inBurst.has(request) || this.#hasWarnedOfBurst) return;
    this.#hasWarnedOfBurst = true;
    console.warn(
      `nuntwist: a rate limit has refused a burst of writes to ${request.params.key}:`,
      `if only the last value matters, pass { throttle: true } to ${request.method}`,
    );
  }
}
