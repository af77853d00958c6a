// Requests that survive a reconnect. Writes have sequence numbers, so they run once and in order.

import { abortReason, failure, NuntwistError } from "./errors.js";

/** @import { Connection } from "./connection.js" */
/** @import { Outbox } from "./outbox.js" */
/** A request as the page makes it.
 * @typedef {object} Call
 * @property {string} method
 * @property {any} params A private copy, which the page cannot change.
 * @property {string} [prefix] For `add`: the key is generated from this prefix and the time.
 * @property {boolean} [isRepeated] Whether it is a write that was also sent on an earlier socket.
 * @property {boolean} [isPlain] Whether it has no sequence number, so that it cannot be retried.
 * @property {boolean} [isStored] Whether it is a write that the outbox keeps.
 * @property {boolean} [isUpdate] Whether it is an attempt of an `update`.
 * @property {boolean} [isBacklog] Whether to treat it as a write that has waited for a connection.
 * @property {number} [time] When the page has made the write, on the node's clock.
 * @property {number} [stamp] When the page has made the call, on the device's clock, which all tabs
 *   share. The queue is in the order of the stamps.
 * @property {number} [once] The sequence number of a write.
 * @property {number} [sent] When it was first sent. Without it, the write has certainly not run.
 * @property {string} [session] The secret of the session to which `once` belongs, if another page
 *   has sent the write. */
/** An unanswered call. `socket` is the one on which it was last sent. A write that `isBacklog` has
 * waited for a connection, or is behind such a write, so a rate limit delays it and does not fail
 * it. `early` is the socket on which an ephemeral write was tried ahead of the backlog, and
 * `isEarly` says that this was its last attempt.
 * @typedef {Call & {id: number, stamp: number, resolve: (result: any) => void,
 *   reject: (error: any) => void, socket?: WebSocket, early?: WebSocket,
 *   isEarly?: boolean}} Request */

/** How long the node is guaranteed to recognise a retried write. */
const UNSURE_MS = 30 * 60_000;
/** The most writes in flight. The node keeps this many results per session for retries. */
const UNANSWERED = 64;
/** The limit on unanswered requests, and on optimistically applied writes. */
const MAX_WAITING = 100_000;

/** Throw `too_large` if the queue is full. @param {number} count the number of unanswered calls */
export const checkRoom = (count) => {
  if (count >= MAX_WAITING) throw failure("too_large", `${count} calls are already pending`);
};

/** The operations of a call; only a transaction has more than one.
 * @param {Call} call @returns {any[]} */
export const operationsOf = ({ method, params }) =>
  params.operations ?? [{ ...params, op: method }];

/** Compare calls or operations by their stamps.
 * @param {{stamp?: number}} left @param {{stamp?: number}} right */
export const byStamp = (left, right) => (left.stamp ?? 0) - (right.stamp ?? 0);

/** The requests of a session. Each is repeated on every new socket until it is answered. */
export class Requests {
  /** The requests without an answer, in order, by id. @type {Map<number, Request>} */
  waiting = new Map();

  #connection;
  #outbox;
  #beforeSending;
  /** The timer that ends the pause after a rate limit. @type {any} */
  #pause;
  #maxInFlight = UNANSWERED;
  #lastId = 0;
  #lastWrite = 0;
  /** The timestamp in the last key that `add` generated. The next one must be greater. */
  #lastTime = 0;
  /** These functions settle the promises of answered requests. @type {(() => void)[]} */
  #answered = [];

  /** @param {Connection} connection @param {Outbox} outbox
   * @param {() => void} beforeSending Called first, to send what must precede the queued requests.
   */
  constructor(connection, outbox, beforeSending) {
    this.#connection = connection;
    this.#outbox = outbox;
    this.#beforeSending = beforeSending;
  }

  /** Send a request, with retries. Its promise settles in the first `settle()` after the
   * response.
   * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<any>} */
  call(call, signal) {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) throw abortReason(signal);
      if (this.#connection.ended) throw this.#connection.ended;
      checkRoom(this.waiting.size);
      const isWrite = call.method !== "get";
      if (isWrite && call.isBacklog && !this.hasBacklog()) this.#makeBacklog();
      const isBacklog = isWrite && (call.isBacklog || this.hasBacklog());
      const stamp = call.stamp ?? this.nextStamp();
      const request = { ...call, id: ++this.#lastId, stamp, resolve, reject, isBacklog };
      // The time of the node is known only from a login, which may be that of an earlier page.
      if (this.#connection.user !== undefined) this.#makeKey(request);
      signal?.addEventListener("abort", () => {
        this.fail(request, abortReason(signal));
        this.send();
      });
      this.waiting.set(request.id, request);
      this.send();
      if (call.isStored && this.waiting.has(request.id)) this.#outbox.add(request);
    });
  }

  /** The stamp of a call that is made now. */
  nextStamp() {
    return this.#outbox.nextStamp();
  }

  /** Reject and abandon a request, unless it is answered. @param {Request} request @param {any}
   * error */
  fail(request, error) {
    if (!this.waiting.delete(request.id)) return;
    this.#outbox.remove(request);
    request.reject(error);
  }

  /** Merge the writes that the page has adopted into the queue.
   * @param {Call[]} calls @returns {Promise<any>[]} their answers */
  adopt(calls) {
    const queue = [...this.waiting.values()];
    this.#makeBacklog();
    const answers = calls.map(
      (call) =>
        new Promise((resolve, reject) => {
          const id = ++this.#lastId;
          queue.push({ stamp: 0, ...call, id, resolve, reject, isBacklog: true });
        }),
    );
    this.waiting.clear();
    for (const request of queue.sort(byStamp)) this.waiting.set(request.id, request);
    return answers;
  }

  /** After a login, generate the keys of the `add` calls that have waited for the node's time. Mark
   * the queued requests as backlog, so that a rate limit delays them and does not fail them. */
  resume() {
    for (const request of this.waiting.values()) {
      this.#makeKey(request);
      request.isBacklog ||= !this.#connection.isReady;
    }
  }

  /** Send the queued requests in order, until the most writes are in flight.
   *
   * A write gets its sequence number when it is first sent. The node runs it only if each earlier
   * number has run or is at most `answered`, the client's cumulative acknowledgement. A write that
   * was sent and then abandoned leaves a gap in the numbers, so the writes after the gap wait until
   * those before it are answered. So do the writes after those of another session. */
  send() {
    if (!this.#connection.canWrite || this.#outbox.isLoading) return;
    this.#beforeSending();
    if (this.#pause) return this.#overtake();
    /** The sequence number of the first unanswered write. */
    let first = 0;
    /** The last unanswered write that the loop has seen. @type {Request | undefined} */
    let last;
    /** Whether an earlier write waits for the outbox to mark it as sent. */
    let isHeld = false;
    for (const request of this.waiting.values()) {
      if (request.isEarly && request.socket === this.#connection.socket) return;
      const isNumbered = request.method !== "get" && !request.isPlain;
      const once = isNumbered ? (request.once ?? this.#lastWrite + 1) : 0;
      if (request.socket !== this.#connection.socket) {
        const isNext = request.session === last?.session && once - 1 === last?.once;
        if (once && last && (!isNext || once >= first + this.#maxInFlight)) return;
        // The loop continues, so that one transaction marks all writes that can be sent.
        if (!this.#outbox.maySend(request)) isHeld = true;
        if (!isHeld && !this.#sendOne(request, once, (first || once) - 1)) continue;
      }
      if (!once) continue;
      request.once = once;
      if (!request.session) this.#lastWrite = Math.max(this.#lastWrite, once);
      last = request;
      first ||= once;
    }
  }

  /** Handle a response; returns its request, unless that was abandoned or is sent again.
   * @param {{id: number, result?: any, error?: any}} answer */
  receive({ id, result, error }) {
    const request = this.waiting.get(id);
    if (!request) return;
    if (request.isEarly && error?.data.kind === "rate_limited") return this.notDone(id, 0);
    this.waiting.delete(id);
    if (!error) this.#outbox.remove(request);
    if (request.once) this.#maxInFlight = Math.min(UNANSWERED, this.#maxInFlight + 1);
    // A node that cannot write refuses a retry without checking whether the first attempt ran.
    if (request.isRepeated && error?.data.kind === "unavailable") {
      error.data.kind = "outcome_unknown";
    }
    this.#answered.push(() => {
      if (!error) return request.resolve(result);
      // The record stays until now, so that a later page reports the failure if this one cannot.
      this.#outbox.remove(request);
      request.reject(new NuntwistError(error));
    });
    return request;
  }

  /** Mark a refused request as unsent, unless it may have run on an earlier socket.
   * @param {number} id
   * @param {number} [pause] After a rate limit: for how many milliseconds no write is sent. */
  notDone(id, pause) {
    const request = this.waiting.get(id);
    if (request && !request.isRepeated) {
      request.sent = undefined;
      this.#outbox.markUnsent(request);
    }
    if (!request || pause === undefined) return;
    // The write has not run until now, so the time in which it may be repeated begins again.
    request.sent &&= Date.now();
    request.socket = undefined;
    // The node refuses all writes behind this one too, so begin again with one at a time.
    this.#maxInFlight = 1;
    this.#pause ??= setTimeout(() => {
      this.#pause = undefined;
      this.send();
    }, pause);
    this.send();
  }

  /** Settle the promises of the answered requests. */
  settle() {
    for (const settle of this.#answered.splice(0)) settle();
  }

  /** Settle all promises, because no answer will come any more. @param {NuntwistError} error */
  end(error) {
    clearTimeout(this.#pause);
    this.settle();
    // For a write that was sent or stays in the outbox, `error` would wrongly imply that it is
    // never applied.
    const kind = error.kind === "closed" ? error.kind : "outcome_unknown";
    const message = `${error.message}; the write stays in the outbox`;
    const stored = new NuntwistError({ message, data: { kind, stored: true } });
    for (const request of this.waiting.values()) {
      const isSent = request.once && request.sent;
      request.reject(
        this.#outbox.has(request) ? stored : isSent ? failure(kind, error.message) : error,
      );
    }
    this.waiting.clear();
  }

  /** Whether a new write would queue behind writes that have waited for a connection. Those are at
   * the front of the queue, so only the first write is checked. */
  hasBacklog() {
    if (!this.#connection.canWrite) return true;
    for (const { method, isPlain, isBacklog } of this.waiting.values()) {
      if (method !== "get" && !isPlain) return isBacklog;
    }
  }

  #makeBacklog() {
    for (const request of this.waiting.values()) request.isBacklog = true;
  }

  /** While a rate limit pauses the queue, send the requests that may skip it: reads, and idempotent
   * ephemeral writes to keys without an earlier queued write. Such a write gets no sequence
   * number. */
  #overtake() {
    const { socket } = this.#connection;
    const written = new Set();
    for (const request of this.waiting.values()) {
      const { method, params, isUpdate, isPlain, sent } = request;
      const isPresence =
        params.ephemeral &&
        /^(set|merge)$/.test(method) &&
        (params.if_version ?? params.if_exists) === undefined &&
        !(isPlain || sent || request.early === socket || written.has(params.key));
      if (request.socket !== socket && (isPresence || (method === "get" && !isUpdate))) {
        if (isPresence) request.early = socket;
        this.#sendOne(request, 0, 0);
      }
      if (method !== "get") for (const { key } of params.operations ?? [params]) written.add(key);
    }
  }

  /** Generate a key that sorts by the node's time, and after all earlier keys of this session.
   * @param {string} prefix */
  newKey(prefix) {
    this.#lastTime = Math.max(Math.floor(this.#connection.now()), this.#lastTime + 1);
    const time = this.#lastTime.toString(36).padStart(9, "0");
    return prefix + time + this.#connection.random().slice(0, 8);
  }

  /** @param {Request} request */
  #makeKey({ prefix, params }) {
    if (prefix !== undefined) params.key ??= this.newKey(prefix);
  }

  /** Send a request, or else reject it; returns whether it was sent.
   * @param {Request} request @param {number} once its sequence number; 0 if it has none
   * @param {number} answered the number up to which no write waits for an answer */
  #sendOne(request, once, answered) {
    const { id, method, params, sent, isPlain, session } = request;
    // Nodes of version 1.0 know neither `session` nor `backlog`. Only visitors have rate limits.
    const { outbox, rights } = this.#connection.login;
    const backlog = (request.isBacklog && outbox && rights === "rules") || undefined;
    try {
      if (sent && (isPlain || (session && !outbox) || (once && sent < Date.now() - UNSURE_MS))) {
        const message = "it may have been done: the connection was lost";
        throw failure("outcome_unknown", message);
      }
      const numbered = once && { once, answered, again: !!sent, session, backlog };
      this.#connection.send({ id, method, params: { ...params, ...numbered } });
    } catch (error) {
      this.fail(request, error);
      return false;
    }
    request.isRepeated = !!(once && sent);
    request.isEarly = !once && !isPlain && method !== "get";
    Object.assign(request, { socket: this.#connection.socket, sent: sent || Date.now() });
    return true;
  }
}
