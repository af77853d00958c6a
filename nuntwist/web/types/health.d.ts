/** Send a HEAD request to a node. Returns the HTTP status, or 503 if there is no response. A proxy
 * returns 5xx for a node that is down.
 * @param {string} address of the node's WebSocket @param {string} path
 * @param {number} timeout in milliseconds @param {AbortSignal} [signal] cancels the request */
export declare const probeStatus: (address: string, path: string, timeout: number, signal?: AbortSignal) => Promise<number>;
/** Finds another node when the requests on one WebSocket get no response.
 *
 * Silence alone proves nothing, because the node may be busy or an upload may be slow. So the
 * client moves only if its node ignores a health check while another node passes a later one. */
export declare class Watchdog {
    #private;
    /** @param {string[]} addresses of all nodes @param {string} address of the connected node
     * @param {(address: string) => void} move Called with the node to which to connect. */
    constructor(addresses: string[], address: string, move: (address: string) => void);
    /** Record that a request was sent. */
    sent(): void;
    /** Record that a message has arrived. @param {boolean} isResponse */
    received(isResponse: boolean): void;
    /** Stop for good, because the WebSocket is closed. */
    stop(): void;
}
