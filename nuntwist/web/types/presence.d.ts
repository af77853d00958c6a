import type { ClientConnection } from "./connection.js";
import type { Call, PendingRequest, Requests } from "./requests.js";
import type { AnyResult } from "./wire.js";
/** Tracks the ephemeral keys of the session, and restores them after a reconnect. */
export declare class EphemeralKeys {
    #private;
    /** The session's ephemeral keys. `value` is undefined if it is unknown. `until` is the expiry
     * time on the clock `elapsed`, or 0 if the key does not expire.
     * @type {Map<string, {value: any, until: number}>} */
    owned: Map<string, {
        value: any;
        until: number;
    }>;
    /** @param {ClientConnection} connection @param {Requests} requests */
    constructor(connection: ClientConnection, requests: Requests);
    /** Mark all ephemeral keys for renewal, because a reconnect or an outage may remove them. */
    reconnected(): void;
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
    /** Restore the ephemeral keys after a reconnect, except those with a pending write. A pending
     * merge needs the key, so it normally does not delay the renewal. It does if its patch was part
     * of an earlier renewal, or if its request has a condition, which the new version would break. */
    renew(): void;
}
