import type { ClientConnection } from "./connection.js";
import type { Call, PendingRequest, Requests } from "./requests.js";
import type { AnyResult } from "./wire.js";
export type OwnKey = {
    /**
     * It is undefined if it is unknown.
     */
    value: any;
    /**
     * The expiry time on the clock `elapsed`, or 0 if the key has no TTL.
     */
    until: number;
    /**
     * Whether it was created with a condition.
     */
    isLock: boolean;
};
/** Tracks the ephemeral keys of the session, and renews them after a reconnect. */
export declare class EphemeralKeys {
    #private;
    /** @type {Map<string, OwnKey>} */
    owned: Map<string, OwnKey>;
    /** @param {ClientConnection} connection @param {Requests} requests */
    constructor(connection: ClientConnection, requests: Requests);
    /** Mark all ephemeral keys for renewal, because a reconnect or an outage may remove them. */
    reconnected(): void;
    /** Renew a key as soon as possible; by default all that still belong to another node, which may
     * be those of a function. */
    needsRenewal(key?: string): void;
    /** Give up a key that a write has removed or replaced. @param {string} key */
    forget(key: string): void;
    /** Update the predicted set of ephemeral keys for a new write, and return whether the write
     * changes such a key. The caller does not save such a write for later page loads, because the key
     * is removed when this page closes.
     * @param {Call} call */
    claim(call: Call): boolean;
    /** Whether a key will be ephemeral once all pending writes have run. @param {string} key */
    isClaimed(key: string): boolean;
    /** Discard the predicted set of ephemeral keys, so that the next `claim` computes it again. */
    dropClaims(): void;
    /** Record what a request has done to the ephemeral keys.
     * @param {PendingRequest} request @param {AnyResult} result */
    record(request: PendingRequest, result: AnyResult): void;
    /** Renew the marked keys, except those that a pending write may create or remove itself. A lock
     * never waits, because its renewal creates nothing. A pending merge needs the key, so it normally
     * does not delay the renewal either. It does if its patch was part of an earlier renewal, or if
     * its request has a condition, which may fail. */
    renew(): void;
}
