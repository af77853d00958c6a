// The ephemeral keys of a session, which last only as long as it is connected.

import { isTemporary } from "./errors.js";
import { hasCondition, operationsOf } from "./requests.js";
import { cloneOf, matches, merged, rounded } from "./values.js";
import { writeKindOf } from "./write_kinds.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { Call, PendingRequest, Requests } from "./requests.js" */
/** @import { AnyResult, WriteParams } from "./wire.js" */

/** A renewal of an ephemeral key that failed is repeated after this time. */
const RENEW_MS = 1000;

/** Whether an operation ends its key's TTL and ephemeral owner, unless it gives new ones.
 * @param {WriteParams} operation */
const endsLifetime = (operation) => !(operation.keep_ttl ?? !writeKindOf(operation)?.replaces);

/** Tracks the ephemeral keys of the session, and restores them after a reconnect. */
export class EphemeralKeys {
  /** The session's ephemeral keys. `value` is undefined if it is unknown. `until` is the expiry
   * time on the clock `elapsed`, or 0 if the key does not expire.
   * @type {Map<string, {value: any, until: number}>} */
  owned = new Map();

  #connection;
  #requests;
  /** The ephemeral keys that must still be written again on the current socket, so that the node
   * keeps them.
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
    this.#unrenewed = new Set(this.owned.keys());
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
      return own.forEach((key) => result.more || this.owned.delete(key));
    }
    const values = [...(result.values ?? [result.value])];
    for (const operation of operationsOf(request)) {
      const { key, ephemeral, keep_ttl, ttl_ms } = operation;
      const kind = writeKindOf(operation);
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
      this.owned.set(key, { value, until });
      // Recompute the predicted set of ephemeral keys if it lacks this key. That can happen because
      // `claim` runs before `add` has generated its key, and is not called for `update`.
      if (!this.#claimed?.has(key)) this.dropClaims();
      // A resent write may have run on the previous socket. The node removes the key when that
      // socket closes, so renew the key on this one.
      if (ephemeral && request.state === "resent") this.#unrenewed.add(key);
      // A patch has made the key ephemeral. Fetch its whole value, which a renewal needs.
      if (kind.isPatch && !own)
        this.#requests.call({ method: "get", params: { key } }).catch(() => {});
    }
  }

  /** Restore the ephemeral keys after a reconnect, except those with a pending write. A pending
   * merge needs the key, so it normally does not delay the renewal. It does if its patch was part
   * of an earlier renewal, or if its request has a condition, which the new version would break. */
  renew() {
    if (!this.#unrenewed.size) return;
    const requests = [...this.#requests.waiting.values()];
    const written = new Set();
    for (const request of requests) {
      const operations = operationsOf(request);
      const isDoubtful = operations.some(hasCondition) || request.isInRenewal;
      for (const operation of operations) {
        if (isDoubtful || !writeKindOf(operation)?.isPatch) written.add(operation.key);
      }
    }
    // A first attempt that is in flight runs before the renewal, and fails if the key is missing.
    const retried = requests.filter(
      ({ sent, state }) => state === "resent" || (sent && state === "queued"),
    );
    for (const key of this.#unrenewed) if (!written.has(key)) this.#renewKey(key, retried);
  }

  /** @param {string} key
   * @param {PendingRequest[]} retried the requests that may have run on an earlier socket */
  #renewKey(key, retried) {
    this.#unrenewed.delete(key);
    const own = this.owned.get(key);
    if (!own) return;
    let { value } = own;
    let ttl_ms = own.until ? own.until - this.#connection.clock.elapsed() : undefined;
    let hasPatch = false;
    // A merge that has run on the previous socket does not run again.
    for (const request of retried) {
      for (const merge of operationsOf(request).filter((operation) => operation.key === key)) {
        if (value !== undefined) value = merged(value, merge.value);
        ttl_ms = merge.ttl_ms ?? ttl_ms;
        request.isInRenewal = true;
        hasPatch = true;
      }
    }
    const repeat = () => {
      this.#unrenewed.add(key);
      this.#requests.send();
    };
    /** @type {WriteParams} */
    const params = { key, value, ttl_ms, ephemeral: true, renew: true };
    this.#connection.ask("set", params).catch((error) => {
      if (isTemporary(error)) {
        setTimeout(repeat, RENEW_MS);
      } else if (hasPatch) {
        // The node may object only to a patch, so try again when the merges have their outcomes.
        repeat();
      } else if (error.kind !== "forbidden" && this.owned.get(key) === own) {
        // The key has expired, or another session has overwritten it. A forbidden key is kept,
        // because the next login may bring the right back.
        this.owned.delete(key);
        this.dropClaims();
      }
    });
  }
}
