// Requests that survive a reconnect. Writes have sequence numbers, so they run once and in order.
//
// A request is pending until it has a response or is abandoned. Meanwhile it is in one state:
//
//   queued   No attempt is in flight. If `sent` is set, an earlier attempt may have run.
//   sent     An attempt is in flight. If it is a write, no earlier attempt can have run.
//   resent   A numbered write is in flight, and an earlier attempt may have run. So a refusal does
//            not prove that the write was not applied, and `sent` stays set.
//   early    An ephemeral write is in flight without a number, ahead of the paused writes. No
//            earlier attempt can have run. It keeps its place in the queue, and blocks the requests
//            behind it when the pause ends.
//
//   from                 to              when
//   queued               sent, resent    it is next in the queue (`#sendInOrder`)
//   queued               sent, early     it may skip a pause (`#sendDuringPause`)
//   sent, resent, early  queued          a rate limit has refused it (`#postpone`)
//   sent, early          queued          it has skipped a pause, and is forbidden (`#postpone`)
//   sent, resent, early  queued          an outage has begun (`#hold`)
//   sent, resent, early  queued          the socket is lost (`lost`)
//
// A throttled write stays queued, with the requests behind it, until the interval of its key ends.
//
// The Python client has the same states, in nuntwist/client/requests.py.

import { abortReason, failure, NuntwistError } from "./errors.js";
import { Throttle, ThrottleAdvice } from "./throttle.js";
import { accumulates, writeKindOf } from "./write_kinds.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { Outbox } from "./outbox.js" */
/** @import { AnyParams, AnyResult, Numbering, WireResponse, WriteParams } from "./wire.js" */
/** What the application has requested, and the options for sending it.
 * @typedef {object} Call
 * @property {string} method
 * @property {AnyParams} params A private copy, which the application cannot change.
 * @property {string} [prefix] For `add`: the key is generated from this prefix and the time.
 * @property {number} [time] When the write was made, on the node's clock.
 * @property {number} [stamp] When the call was made, on the device's clock, which all tabs share.
 *   The queue is sorted by this timestamp.
 * @property {boolean} [isUnnumbered] Whether it gets no sequence number and is never retried.
 * @property {boolean} [isStored] Whether it is a write that the outbox stores.
 * @property {boolean} [isUpdate] Whether it is an attempt of an `update`.
 * @property {boolean} [mayThrottle] Whether its method has the option `throttle`.
 * @property {boolean} [isThrottled] Whether that option is on. A rate limit then delays it, which
 *   begins a backlog.
 * @property {boolean} [isBacklog] Whether it is a write that has waited for a connection, or is
 *   behind a write that waits. A rate limit then delays it and does not fail it. */
/** What a retry must know about the earlier attempts. The outbox stores these fields with a write.
 * @typedef {object} Attempts
 * @property {number} [once] The sequence number of a write. It never changes after it is assigned.
 * @property {number} [sent] When the request was first sent. Without it, no attempt can have run.
 * @property {string} [retryToken] The connection's retry token at the time `sent`.
 * @property {string} [session] The secret of the session to which `once` belongs, if another page
 *   has sent the write. */
/** A write as the outbox stores it. @typedef {Call & Attempts} StoredCall */
/** @typedef {"queued" | "sent" | "resent" | "early"} RequestState */
/** A pending call. With `isHeld`, the node has refused it during an outage. With `hasSkipped`, it
 * is a read or a write whose attempt in flight is ahead of the paused writes. With `isInRenewal`, it
 * is a retried merge whose patch is also in the renewal of an ephemeral key on this socket.
 * @typedef {Call & Attempts & {id: number, stamp: number, state: RequestState, isHeld?: boolean,
 *   hasSkipped?: boolean, isInRenewal?: boolean, resolve: (result: any) => void,
 *   reject: (error: any) => void}} PendingRequest */
/** A write that has its sequence number.
 * @typedef {PendingRequest & {once: number}} NumberedWrite */

/** How long the node is guaranteed to recognise a retried write. A later retry states its age, from
 * which the node decides whether the write may have run. */
const REPEAT_MS = 30 * 60_000;
/** The maximum number of writes in flight. The node keeps this many results per session, so that it
 * can respond to retries. */
const MAX_IN_FLIGHT = 64;
/** A forbidden read waits this long for the paused writes that it has skipped. */
const FORBIDDEN_READ_MS = 5_000;
/** The limit on pending requests, and on optimistically applied writes. */
const MAX_WAITING = 100_000;

/** Throw `too_large` if the queue is full. @param {number} count the number of pending calls */
export const checkRoom = (count) => {
  if (count >= MAX_WAITING) throw failure("too_large", `${count} calls are already pending`);
};

/** The operations of a call; only a transaction has more than one.
 * @param {Call} call @returns {AnyParams[]} */
export const operationsOf = ({ method, params }) =>
  params.operations ?? [{ ...params, op: /** @type {WriteParams["op"]} */ (method) }];

/** Compare calls or operations by the time at which the application made them.
 * @param {{stamp?: number}} left @param {{stamp?: number}} right */
export const byStamp = (left, right) => (left.stamp ?? 0) - (right.stamp ?? 0);

/** Return "write" or "read" if a call is a classic command that sets that concern.
 * @param {Call} call */
export const concernOf = ({ method, params: { text = "" } }) =>
  method === "command" ? /^ *(write|read)-concern +[a-z]/.exec(text)?.[1] : undefined;

/** Whether a call changes no data, so that it can simply be retried. @param {Call} call */
const isRead = (call) =>
  ["get", "lifetime", "read_call", "file_url"].includes(call.method) || !!concernOf(call);

/** Whether a call is a write that gets a sequence number when it is sent in order.
 * @param {Call} call */
const needsNumber = (call) => !isRead(call) && !call.isUnnumbered;

/** Whether an operation depends on the version or the existence of its key.
 * @param {WriteParams} operation */
export const hasCondition = ({ if_version, if_exists }) => (if_version ?? if_exists) !== undefined;

/** Whether a call is an unconditional write of an ephemeral key. Such a write is idempotent, so it
 * is safe without a sequence number.
 * @param {Call} call */
const isPresenceWrite = ({ method, params }) =>
  params.ephemeral &&
  writeKindOf({ op: method }) &&
  !accumulates({ op: method }) &&
  !hasCondition(params);

/** The requests of a session. Each is retried on every new socket until it has a response. */
export class Requests {
  /** The pending requests, in order, by id. @type {Map<WireResponse["id"], PendingRequest>} */
  waiting = new Map();

  #connection;
  #outbox;
  #throttle = new Throttle(() => this.send());
  #advice = new ThrottleAdvice();
  #beforeSending;
  #onCall;
  /** The timer that ends the pause after a rate limit. @type {any} */
  #pause;
  /** The requests that were sent during a rate-limit pause on this socket, ahead of the paused
   * writes. Each gets only one such attempt.
   * @type {WeakSet<PendingRequest>} */
  #triedEarly = new WeakSet();
  /** The present limit on writes in flight. A rate limit lowers it, and each response raises it. */
  #maxInFlight = MAX_IN_FLIGHT;
  #lastId = 0;
  /** The highest sequence number of this session. */
  #lastNumber = 0;
  /** The timestamp in the last key that `add` generated. The next one must be greater. */
  #lastTime = 0;
  /** These functions settle the promises of requests that have a response. Each waits for the
   * `watch` requests that were sent before that response, but not for later ones.
   * @type {{settle: () => void, watchCount: number}[]} */
  #unsettled = [];
  /** How many of these the next `settle` may call. */
  #confirmed = 0;
  /** The pending requests, without the reads and messages in flight. Those hold up no other request,
   * so sending need not visit them.
   * @type {Set<PendingRequest>} */
  #queue = new Set();

  /** @param {ClientConnection} connection @param {Outbox} outbox
   * @param {() => void} beforeSending Called first, to send what must precede the queued requests.
   * @param {(call: Call) => void} onCall Called before a call is queued. */
  constructor(connection, outbox, beforeSending, onCall) {
    this.#connection = connection;
    this.#outbox = outbox;
    this.#beforeSending = beforeSending;
    this.#onCall = onCall;
  }

  /** Send a request, with retries. Its promise settles after `confirm` and `settle`.
   * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<AnyResult>} */
  call(call, signal) {
    return new Promise((resolve, reject) => {
      if (signal?.aborted) throw abortReason(signal);
      if (this.#connection.ended) throw this.#connection.ended;
      checkRoom(this.waiting.size);
      this.#onCall(call);
      const request = this.#newRequest(call, resolve, reject);
      request.isBacklog = !isRead(call) && this.#joinBacklog(call);
      request.stamp = call.stamp ?? this.nextStamp();
      // The key that `add` generates contains the node's time. That time is known once there has
      // been a login, on this page or an earlier one. Otherwise `resume` generates the key later.
      if (this.#connection.user !== undefined) this.#makeKey(request);
      signal?.addEventListener("abort", () => {
        this.#fail(request, abortReason(signal));
        this.send();
      });
      this.waiting.set(request.id, request);
      this.#queue.add(request);
      this.#throttle.add(request);
      if (!call.isThrottled && call.mayThrottle) this.#advice.count(request);
      this.send();
      if (call.method === "publish") this.#passThrottled(request);
      if (call.isStored && this.waiting.has(request.id)) this.#outbox.add(request);
    });
  }

  /** Combine a throttled call into a waiting write, if possible. Returns the parameters of that
   * write, which then have the value of both.
   * @param {Call} call */
  combine(call) {
    const { request, value } = this.#throttle.combination(call) ?? {};
    if (request && this.#outbox.revise(request, value)) return request.params;
  }

  /** Send the throttled writes without waiting, and combine no more calls into them. */
  releaseThrottled() {
    this.#throttle.closeAll();
    this.send();
  }

  /** Return the timestamp that orders a new call in the queue. */
  nextStamp() {
    return this.#outbox.nextStamp();
  }

  /** Insert writes that were taken over from closed tabs into the queue, by timestamp.
   * @param {StoredCall[]} calls @returns {Promise<AnyResult>[]} their results */
  adopt(calls) {
    const queue = [...this.waiting.values()];
    const results = calls.map(
      (call) =>
        new Promise((resolve, reject) => {
          queue.push(this.#newRequest(call, resolve, reject));
        }),
    );
    this.waiting.clear();
    for (const request of queue.sort(byStamp)) this.waiting.set(request.id, request);
    this.#queue = new Set(queue);
    this.#throttle.closeAll();
    this.makeBacklog();
    return results;
  }

  /** After a login, generate the keys of the `add` calls that have waited for the node's time. Mark
   * the queued requests as backlog, so that a rate limit delays them and does not fail them. */
  resume() {
    for (const request of this.waiting.values()) this.#makeKey(request);
    if (!this.#connection.isReady) this.makeBacklog();
  }

  /** Send the queued requests that may be sent now. */
  send() {
    if (!this.#connection.canRead || this.#outbox.isLoading) return;
    if (this.#connection.hasOutage) return this.#sendReads();
    this.#beforeSending();
    if (this.#pause) this.#sendDuringPause();
    else this.#sendInOrder();
  }

  /** Handle a response; returns its request, unless that was abandoned or is queued again.
   * @param {WireResponse} response
   * @param {number} watchCount how many `watch` requests were sent so far */
  receive({ id, result, error }, watchCount) {
    const request = this.waiting.get(id);
    if (!request) return;
    if (error?.data.retry) return this.#hold(request);
    const kind = error?.data.kind;
    // A write that was sent ahead of the paused writes does not fail on a rate limit. Queue it
    // again, to be sent in normal order.
    if (request.state === "early" && kind === "rate_limited") return this.notDone(id, 0);
    if (request.hasSkipped && error?.data.kind === "forbidden") {
      // One of the paused writes may grant the right, but a read must not wait for a long backlog.
      const giveUp = () =>
        request.state === "queued" && this.#fail(request, new NuntwistError(error));
      if (isRead(request)) setTimeout(giveUp, FORBIDDEN_READ_MS);
      return this.notDone(id, 0);
    }
    this.waiting.delete(id);
    this.#queue.delete(request);
    if (!error) this.#outbox.remove(request);
    if (kind === "rate_limited") this.#advice.noteRefusal(request);
    if (request.once) this.#maxInFlight = Math.min(MAX_IN_FLIGHT, this.#maxInFlight + 1);
    // A node that is unavailable refuses a retry without checking whether the first attempt ran, so
    // the outcome is unknown.
    if (request.state === "resent" && error?.data.kind === "unavailable")
      error.data.kind = "outcome_unknown";
    const settle = () => {
      if (!error) return request.resolve(result);
      // Delete the stored copy of a failed write only now. If the page closes before this, a later
      // page sends the write again and reports the failure.
      this.#outbox.remove(request);
      request.reject(new NuntwistError(error));
    };
    this.#unsettled.push({ settle, watchCount });
    return request;
  }

  /** Record that the node has not run the attempt in flight, and that the request is retried.
   * @param {WireResponse["id"]} id
   * @param {number} [pause] After a rate limit: for how many milliseconds no write is sent. Without
   *   it, `lost` or `receive` queues the request again. */
  notDone(id, pause) {
    const request = this.waiting.get(id);
    if (!request) return;
    if (request.state !== "resent") {
      request.sent = undefined;
      this.#outbox.markUnsent(request);
    }
    if (pause !== undefined) this.#postpone(request, pause);
  }

  /** Queue the requests in flight again, because their socket is lost. */
  lost() {
    for (const request of this.waiting.values()) {
      request.state = "queued";
      request.isInRenewal = false;
    }
    this.#queue = new Set(this.waiting.values());
    this.#triedEarly = new WeakSet();
  }

  /** Let the next `settle` include the responses so far, unless they wait for a watch.
   * @param {number} appliedCount how many `watch` requests have their data */
  confirm(appliedCount) {
    while (this.#unsettled[this.#confirmed]?.watchCount <= appliedCount) this.#confirmed++;
  }

  /** Settle the promises of the requests whose responses are confirmed. */
  settle() {
    const confirmed = this.#unsettled.splice(0, this.#confirmed);
    this.#confirmed = 0;
    for (const { settle } of confirmed) settle();
  }

  /** Settle all promises, because no more responses will arrive. @param {NuntwistError} error */
  end(error) {
    clearTimeout(this.#pause);
    this.confirm(Infinity);
    this.settle();
    // For a write that was sent or stays in the outbox, `error` would wrongly imply that it is
    // never applied.
    const kind = error.kind === "closed" ? error.kind : "outcome_unknown";
    const message = `${error.message}; the write stays in the outbox`;
    const stored = new NuntwistError({ message, data: { kind, stored: true } });
    for (const request of this.waiting.values()) {
      if (this.#outbox.has(request)) request.reject(stored);
      else if (request.once && request.sent) request.reject(failure(kind, error.message));
      else request.reject(error);
    }
    this.waiting.clear();
    this.#queue.clear();
    this.#throttle.closeAll();
  }

  /** Whether a request waits that may change data. */
  hasNonReads() {
    for (const request of this.#queue) if (!isRead(request)) return true;
    return false;
  }

  /** Whether a new write would queue behind writes that have waited for a connection. Those are at
   * the front of the queue, so only the first write is checked. */
  hasBacklog() {
    if (!this.#connection.canWrite) return true;
    for (const request of this.#queue) {
      if (needsNumber(request)) return request.isBacklog;
    }
  }

  /** Generate a key that sorts by the node's time, and after all earlier keys of this session.
   * @param {string} prefix */
  newKey(prefix) {
    this.#lastTime = Math.max(Math.floor(this.#connection.now()), this.#lastTime + 1);
    const time = this.#lastTime.toString(36).padStart(9, "0");
    return prefix + time + this.#connection.random().slice(0, 8);
  }

  /** @param {StoredCall} call @param {PendingRequest["resolve"]} resolve
   * @param {PendingRequest["reject"]} reject
   * @returns {PendingRequest} */
  #newRequest(call, resolve, reject) {
    return { stamp: 0, ...call, id: ++this.#lastId, state: "queued", resolve, reject };
  }

  /** @param {PendingRequest} request */
  #makeKey({ prefix, params }) {
    if (prefix !== undefined) params.key ??= this.newKey(prefix);
  }

  /** Return whether a new write belongs to the backlog. If the write starts a backlog, the requests
   * before it join too, because a backlog is always the front of the queue.
   * @param {Call} call */
  #joinBacklog({ isBacklog }) {
    if (this.hasBacklog()) return true;
    if (isBacklog) this.makeBacklog();
    return isBacklog;
  }

  /** Mark the pending requests, so that a rate limit delays them and does not fail them. */
  makeBacklog() {
    for (const request of this.waiting.values()) request.isBacklog = true;
  }

  /** Reject and abandon a request, if it is pending.
   * @param {PendingRequest} request @param {any} error */
  #fail(request, error) {
    if (!this.waiting.delete(request.id)) return;
    this.#queue.delete(request);
    this.#outbox.remove(request);
    request.reject(error);
  }

  /** Queue a request that the node has refused for now, and pause the writes.
   * @param {PendingRequest} request @param {number} pause in milliseconds */
  #postpone(request, pause) {
    // The node has just confirmed that no attempt of this write has run, so its age starts again.
    if (request.state === "resent") request.sent = Date.now();
    request.state = "queued";
    if (!this.#queue.has(request)) this.#queue = new Set(this.waiting.values());
    if (request.isThrottled) this.makeBacklog();
    if (pause) this.#advice.noteDelay(request);
    // The node refuses all writes behind this one too, so begin again with one at a time.
    this.#maxInFlight = 1;
    this.#pause ??= setTimeout(() => {
      this.#pause = undefined;
      this.send();
    }, pause);
    this.send();
  }

  /** Queue a request that the node has refused during an outage, and all those behind it. They get
   * new ids, so that responses to their present attempts cannot settle them out of order.
   * @param {PendingRequest} refused */
  #hold(refused) {
    refused.isHeld = true;
    this.lost();
    const queue = [...this.waiting.values()];
    this.waiting.clear();
    for (const request of queue) {
      request.id = ++this.#lastId;
      this.waiting.set(request.id, request);
    }
  }

  /** During an outage, send the reads at the front of the queue. */
  #sendReads() {
    for (const request of this.#queue) {
      if (!isRead(request) || request.isHeld) return;
      if (request.state === "queued") this.#transmit(request);
    }
  }

  /** Send the queued requests in order, up to the first one that must wait. */
  #sendInOrder() {
    /** The numbered writes before `request`. @type {NumberedWrite[]} */
    const earlier = [];
    // Once a write has to wait until the outbox has marked it as sent in IndexedDB, no later
    // request is sent. The loop still continues, so that the following writes are numbered and
    // marked in the same IndexedDB transaction.
    let awaitsOutbox = false;
    for (const request of this.#queue) {
      if (request.state === "early") return;
      const once = this.#numberFor(request);
      if (request.state === "queued") {
        if (once && !this.#mayFollow(earlier, request, once)) return;
        // If the node refuses a renewal, a new merge needs the renewal that follows.
        if (once && !request.sent && earlier.some(({ isInRenewal }) => isInRenewal)) return;
        if (this.#throttle.holds(request, earlier)) return;
        this.#throttle.close(request);
        if (!this.#outbox.maySend(request)) awaitsOutbox = true;
        const answered = (earlier[0]?.once ?? once) - 1;
        const hasFailed = !awaitsOutbox && !this.#transmit(request, once, answered);
        if (hasFailed) continue;
      }
      if (once) earlier.push(this.#assignNumber(request, once));
    }
  }

  /** Send a new message at once if only throttled writes keep it waiting.
   * @param {PendingRequest} message */
  #passThrottled(message) {
    if (!this.#queue.has(message) || !this.#connection.canWrite || this.#outbox.isLoading) return;
    for (const request of this.#queue) {
      if (request === message) return void this.#transmit(message);
      if (request.state === "queued" && !request.isThrottled) return;
    }
  }

  /** The sequence number that a request has or would get now; 0 if it needs none.
   * @param {PendingRequest} request */
  #numberFor(request) {
    if (!needsNumber(request)) return 0;
    return request.once ?? this.#lastNumber + 1;
  }

  /** @param {PendingRequest} request @param {number} once @returns {NumberedWrite} */
  #assignNumber(request, once) {
    // A write that was taken over from a closed tab keeps that tab's sequence number, which must
    // not advance this session's counter.
    if (!request.session) this.#lastNumber = Math.max(this.#lastNumber, once);
    return Object.assign(request, { once });
  }

  /** Whether a write may be sent while earlier writes have no response.
   *
   * The node runs a write only if each lower number has run or is at most `answered`, the client's
   * cumulative acknowledgement. A write that was sent and then abandoned leaves a gap in the
   * numbers, so the writes after the gap wait for the responses to those before it. Writes also
   * wait for earlier writes that were numbered by another session.
   * @param {NumberedWrite[]} earlier @param {PendingRequest} request
   * @param {number} once its number */
  #mayFollow(earlier, request, once) {
    if (!earlier.length) return true;
    const first = earlier[0];
    const last = earlier[earlier.length - 1];
    const isConsecutive = request.session === last.session && once === last.once + 1;
    const isWithinLimit = once < first.once + this.#maxInFlight;
    return isConsecutive && isWithinLimit;
  }

  /** While a rate limit pauses the writes, send the requests that need not wait. */
  #sendDuringPause() {
    const writtenKeys = new Set();
    for (const request of this.#queue) {
      if (request.state === "queued" && this.#maySkipPause(request, writtenKeys)) {
        this.#triedEarly.add(request);
        this.#transmit(request);
        // Repeating a message would put it behind newer ones.
        request.hasSkipped = request.method !== "publish";
      }
      if (isRead(request)) continue;
      for (const { key } of request.params.operations ?? [request.params]) writtenKeys.add(key);
    }
  }

  /** Whether a request may be sent ahead of the paused writes.
   * @param {PendingRequest} request
   * @param {Set<string>} writtenKeys the keys of the writes before it */
  #maySkipPause(request, writtenKeys) {
    if (this.#triedEarly.has(request)) return false;
    // The read of an `update` must see the earlier writes.
    if (isRead(request)) return !request.isUpdate;
    if (request.method === "publish") return true;
    if (!needsNumber(request) || !isPresenceWrite(request) || request.isThrottled) return false;
    return !request.sent && !writtenKeys.has(request.params.key);
  }

  /** Build the extra request parameters, such as the sequence number, that let the node run a write
   * exactly once and in order.
   * @param {PendingRequest} request @param {number} once @param {number} answered
   * @returns {Numbering} */
  #numberingOf({ sent, retryToken, session, isBacklog, isThrottled }, once, answered) {
    // Only clients that are subject to access rules have rate limits, and so need `backlog`.
    const mayWait = isBacklog || isThrottled;
    const backlog = (mayWait && this.#connection.login?.rights === "rules") || undefined;
    const age = sent ? Math.round(Date.now() - sent) : 0;
    const isLate = age > REPEAT_MS;
    const retry_token = sent ? retryToken : undefined;
    const age_ms = isLate ? age : undefined;
    return { once, answered, again: !!sent, retry_token, age_ms, session, backlog };
  }

  /** Send a queued request, or else reject it; returns whether it was sent.
   * @param {PendingRequest} request
   * @param {number} once its sequence number; 0 to send it without one
   * @param {number} answered the number up to which no write waits for a response */
  #transmit(request, once = 0, answered = 0) {
    const { id, method, params, sent } = request;
    try {
      if (sent && request.isUnnumbered) {
        throw failure("outcome_unknown", "it may have been done: the connection was lost");
      }
      const numbering = once && this.#numberingOf(request, once, answered);
      this.#connection.send({ id, method, params: { ...params, ...numbering } });
    } catch (/** @type {any} */ error) {
      // Another node, with a higher limit of size, may have run an earlier attempt.
      this.#fail(request, sent && once ? failure("outcome_unknown", error.message) : error);
      return false;
    }
    request.hasSkipped = false;
    if (!needsNumber(request)) request.state = "sent";
    else if (!once) request.state = "early";
    else request.state = sent ? "resent" : "sent";
    if (!needsNumber(request)) this.#queue.delete(request);
    if (request.isThrottled) this.#throttle.noteSent(params.key);
    if (!sent) request.retryToken = this.#connection.retryToken;
    request.sent ||= Date.now();
    return true;
  }
}
