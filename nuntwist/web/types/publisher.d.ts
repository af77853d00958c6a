import type { ClientConnection } from "./connection.js";
import type { Requests } from "./requests.js";
/** The published messages of a session. */
export declare class Publisher {
    #private;
    /** @param {ClientConnection} connection @param {Requests} requests */
    constructor(connection: ClientConnection, requests: Requests);
    /** Send a message once, when there is a connection.
     * @param {{key: string, value: any}} params @param {AbortSignal} [signal] */
    publish(params: {
        key: string;
        value: any;
    }, signal?: AbortSignal): Promise<void>;
    /** Send a message, unless a newer one for its key replaces it or there is no connection. The
     * promise of a message that is dropped in these ways is fulfilled. If a rate limit refuses the
     * newest message, it is sent again, so that the listeners do not keep an old value.
     * @param {{key: string, value: any}} params @param {AbortSignal} [signal]
     * @returns {Promise<void>} */
    publishThrottled(params: {
        key: string;
        value: any;
    }, signal?: AbortSignal): Promise<void>;
}
