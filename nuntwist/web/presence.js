// The ephemeral keys of a session, which last only as long as it is connected.
//
// After a reconnect, a renewal moves a key to the session's present node, and creates it again if
// it has expired. A *lock* is never created again: that is a key that was created with a condition,
// or by a function.

import { isTemporary } from "./errors.js";
import { hasCondition, operationsOf } from "./requests.js";
import { cloneOf, matches, merged, rounded } from "./values.js";
import { writeKindOf } from "./write_kinds.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { Call, PendingRequest, Requests } from "./requests.js" */
/** @import { AnyResult, WriteParams } from "./wire.js" */

/** An ephemeral key that the client has written.
 * @typedef {object} OwnKey
 * @property {any} value It is undefined if it is unknown.
 * @property {number} until The expiry time on the clock `elapsed`, or 0 if the key has no TTL.
 * @property {boolean} isLock Whether it was created with a condition.
 */

/** A renewal of an ephemeral key that failed is repeated after this time. */
const RENEW_MS = 1000;
/** Stands, among the keys to renew, for all that the session has left at other nodes. */
const KEYS_ELSEWHERE = "";

/** Whether an operation ends its key's TTL and ephemeral owner, unless it gives new ones.
 * @param {WriteParams} operation */
const endsLifetime = (operation) => !(operation.keep_ttl ?? !writeKindOf(operation)?.replaces);

/** Tracks the ephemeral keys of the session, and renews them after a reconnect. */
export class EphemeralKeys {
  /** @type {Map<string, OwnKey>} */
  owned = new Map();

  #connection;
  #requests;
  /** The ephemeral keys that must still be renewed on the current socket.
   * @type {Set<string>} */
  #unrenewed = new Set();
  /** The keys that will be ephemeral once all pending writes have run; undefined if the set must be
   * recomputed.
   * @type {Set<string> | undefined} */
  #claimed;

  /** @param {ClientConnection} connection @param {Requests} requests */
  constructor(connection, requests) {
    this.#connection = connection;
    this.#requests = requests;
  }

  /** Mark all ephemeral keys for renewal, because a reconnect or an outage may remove them. */
  reconnected() {
    for (const key of this.owned.keys()) this.#unrenewed.add(key);
  }

  /** Renew a key as soon as possible; by default all that still belong to another node, which may
   * be those of a function. */
  needsRenewal(key = KEYS_ELSEWHERE) {
    this.#unrenewed.add(key);
    this.#requests.send();
  }

  /** Give up a key that a write has removed or replaced. @param {string} key */
  forget(key) {
    this.#unrenewed.delete(key);
    if (this.owned.delete(key)) this.dropClaims();
  }

  /** Update the predicted set of ephemeral keys for a new write, and return whether the write
   * changes such a key. The caller does not save such a write for later page loads, because the key
   * is removed when this page closes.
   * @param {Call} call */
  claim(call) {
    const claimed = this.#predictClaims();
    let isEphemeral = false;
    for (const operation of operationsOf(call)) {
      const { op, key, ephemeral } = operation;
      if (ephemeral) claimed.add(key);
      else if (endsLifetime(operation) && op !== "remove") claimed.delete(key);
      isEphemeral ||= op !== "check" && claimed.has(key);
      if (op === "remove") claimed.delete(key);
    }
    return isEphemeral;
  }

  /** Whether a key will be ephemeral once all pending writes have run. @param {string} key */
  isClaimed(key) {
    return this.#predictClaims().has(key);
  }

  #predictClaims() {
    if (!this.#claimed) {
      this.#claimed = new Set(this.owned.keys());
      for (const request of this.#requests.waiting.values()) this.claim(request);
    }
    return this.#claimed;
  }

  /** Discard the predicted set of ephemeral keys, so that the next `claim` computes it again. */
  dropClaims() {
    this.#claimed = undefined;
  }

  /** Record what a request has done to the ephemeral keys.
   * @param {PendingRequest} request @param {AnyResult} result */
  record(request, result) {
    const { pattern } = request.params;
    if (request.method === "remove" && pattern) {
      const own = [...this.owned.keys()].filter((key) => matches(pattern, key));
      this.dropClaims();
      return own.forEach((key) => result.more || this.forget(key));
    }
    const values = [...(result.values ?? [result.value])];
    const operations = operationsOf(request);
    const isConditional = operations.some(hasCondition);
    for (const operation of operations) {
      const { key, ephemeral, keep_ttl, ttl_ms, if_exists } = operation;
      const kind = writeKindOf(operation);
      const known = if_exists === false ? undefined : this.owned.get(key);
      const hasExpired = known?.until && known.until <= this.#connection.clock.elapsed();
      const isLock = known && !hasExpired ? known.isLock : isConditional;
      if (endsLifetime(operation)) this.#unrenewed.delete(key);
      const hasEnded = endsLifetime(operation) && this.owned.delete(key);
      // `claim` is not called for `update`, so it has not predicted this.
      if (hasEnded && request.isUpdate) this.dropClaims();
      const own = this.owned.get(key);
      // The response has null for a client that may not read the key.
      const value = kind?.showsValue
        ? (values.shift() ?? undefined)
        : kind?.apply(own?.value, operation);
      if (request.method === "get" && own && own.value === undefined && !rounded.has(result)) {
        own.value = cloneOf(result.value);
      }
      if (!kind?.argument || !(own || ephemeral)) continue;
      let until = own?.until ?? 0;
      const keepsExpiry = kind.accumulates && keep_ttl && until > this.#connection.clock.elapsed();
      if (ttl_ms && !keepsExpiry) until = this.#connection.clock.elapsed() + ttl_ms;
      this.owned.set(key, { value, until, isLock });
      // Recompute the predicted set of ephemeral keys if it lacks this key. That can happen because
      // `claim` runs before `add` has generated its key, and is not called for `update`.
      if (!this.#claimed?.has(key)) this.dropClaims();
      // A resent write may have run on the previous socket. The node removes the key when that
      // socket closes, so renew the key on this one.
      if (ephemeral && request.state === "resent") this.#unrenewed.add(key);
      // A patch has made the key ephemeral. Fetch its whole value, which a renewal needs.
      if (kind.isPatch && !own && !isLock)
        this.#requests.call({ method: "get", params: { key } }).catch(() => {});
    }
  }

  /** Renew the marked keys, except those that a pending write may create or remove itself. A lock
   * never waits, because its renewal creates nothing. A pending merge needs the key, so it normally
   * does not delay the renewal either. It does if its patch was part of an earlier renewal, or if
   * its request has a condition, which may fail. */
  renew() {
    if (!this.#unrenewed.size) return;
    const requests = [...this.#requests.waiting.values()];
    const written = new Set();
    for (const request of requests) {
      const operations = operationsOf(request);
      const isDoubtful = operations.some(hasCondition) || request.isInRenewal;
      for (const operation of operations) {
        if (operation.op === "check") continue;
        if (isDoubtful || !writeKindOf(operation)?.isPatch) written.add(operation.key);
      }
    }
    // A first attempt that is in flight runs before the renewal, and fails if the key is missing.
    const retried = requests.filter(
      ({ sent, state }) => state === "resent" || (sent && state === "queued"),
    );
    for (const key of this.#unrenewed) {
      const own = this.owned.get(key);
      if (key === KEYS_ELSEWHERE) this.#moveKeys();
      else if (!own) this.#unrenewed.delete(key);
      else if (own.isLock) this.#sendRenewal({ key, if_exists: true }, own);
      else if (!written.has(key)) this.#renewKey(key, own, retried);
    }
  }

  #moveKeys() {
    this.#unrenewed.delete(KEYS_ELSEWHERE);
    this.#connection.ask("renew", {}).then(
      ({ more }) => more && this.needsRenewal(),
      (error) => isTemporary(error) && setTimeout(() => this.needsRenewal(), RENEW_MS),
    );
  }

  /** Renew a key, or create it again.
   * @param {string} key @param {OwnKey} own
   * @param {PendingRequest[]} retried the requests that may have run on an earlier socket */
  #renewKey(key, own, retried) {
    let { value } = own;
    let ttl_ms = own.until ? own.until - this.#connection.clock.elapsed() : undefined;
    let hasPatch = false;
    // A merge that has run on the previous socket does not run again.
    for (const request of retried) {
      for (const merge of operationsOf(request)) {
        if (merge.key !== key || !writeKindOf(merge)?.isPatch) continue;
        if (value !== undefined) value = merged(value, merge.value);
        ttl_ms = merge.ttl_ms ?? ttl_ms;
        request.isInRenewal = true;
        hasPatch = true;
      }
    }
    this.#sendRenewal({ key, value, ttl_ms }, own, hasPatch);
  }

  /** @param {WriteParams} params @param {OwnKey} own
   * @param {boolean} [hasPatch] whether the value includes a merge that is still pending */
  #sendRenewal(params, own, hasPatch) {
    const { key } = params;
    this.#unrenewed.delete(key);
    this.#connection.ask("set", { ...params, ephemeral: true, renew: true }).catch((error) => {
      if (isTemporary(error)) {
        setTimeout(() => this.needsRenewal(key), RENEW_MS);
      } else if (hasPatch) {
        // The node may object only to a patch, so try again when the merges have their outcomes.
        this.needsRenewal(key);
      } else if (this.owned.get(key) === own) {
        // The key has expired, or a write has removed or replaced it. A forbidden key is kept,
        // because the next login may bring the right back.
        if (own.isLock || error.kind !== "forbidden") this.forget(key);
      }
    });
  }
}
