/** After this time without a message from the node, the client sends a liveness probe. A healthy
 * node prevents that with an empty `changes` message every 25 s. */
export declare const SILENCE_MS = 35000;
/** If a WebSocket has not opened after this time, health checks begin. */
export declare const SLOW_OPEN_MS = 3000;
/** Send a HEAD request to a node. Returns the response, or the status 503 if there is none. A proxy
 * returns 5xx for a node that is down.
 * @param {string} address of the node's WebSocket @param {string} path
 * @param {number} timeout in milliseconds @param {AbortSignal} [signal] cancels the request
 * @param {RequestCredentials} [credentials] whether to send cookies
 * @returns {Promise<{status: number, headers?: Headers}>} */
export declare const fetchHead: (address: string, path: string, timeout: number, signal?: AbortSignal, credentials?: RequestCredentials) => Promise<{
    status: number;
    headers?: Headers;
}>;
/** Find out when a silent network returns, while attempts to connect hang. The checks end if the
 * first one ends before the second begins: then the node is only busy, or the network reports its
 * failures, which the back-off handles. Returns a controller that is aborted when the checks end.
 * @param {string} address of the node's WebSocket
 * @param {() => void} onReturn Called if a prompt response follows a silence. */
export declare const watchSilence: (address: string, onReturn: () => void) => AbortController;
/** Finds out that a silent WebSocket is dead, also if no request waits for a response. */
export declare class IdleWatchdog {
    #private;
    /** Whether a liveness probe waits for any message. */
    isProbing: boolean;
    /** @param {() => void} ping Sends a request to which the node responds at once.
     * @param {() => void} onDead Called if no message follows that request in time. */
    constructor(ping: () => void, onDead: () => void);
    /** Wait for the next silence, because the WebSocket has opened or a message has arrived. */
    restart(): void;
    /** Record that a request or a probe was sent. The wall clock alone never ends a connection,
     * because the timers of a hidden page are late too. */
    sent(): void;
    /** Send a liveness probe now. */
    probe(): void;
    stop(): void;
}
/** Finds another URL when the requests on one WebSocket get no response.
 *
 * Silence alone proves nothing, because the node may be busy or an upload may be slow. So the
 * client moves only if its node ignores a health check while another node passes a later one. */
export declare class ResponseWatchdog {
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
/** Leaves a silent node when the only URL leads to a load balancer. It serves all WebSockets of a
 * session.
 *
 * Any node may respond to a health check there, so the responses name their nodes. The client moves
 * if its ping gets no response, another node is ready, and its own node responds to no check. A
 * standalone or overloaded node gives no name, and so makes no client move. */
export declare class BalancerWatchdog {
    #private;
    /** @param {string} address of the WebSocket
     * @param {() => void} ping Sends a request to which the node responds at once.
     * @param {() => void} move Called when the client should connect again. */
    constructor(address: string, ping: () => void, move: () => void);
    /** Record how long a token has waited at a node. That node is alive but busy, so the login may
     * be as slow, and the checks of a crowd would only add to the load.
     * @param {number} duration in milliseconds */
    queuedFor(duration: number): void;
    /** Record that a full or busy node has refused the WebSocket. The next attempt, which may follow
     * a long back-off, then sends no checks. */
    refused(): void;
    /** Record that a WebSocket begins to open. */
    start(): void;
    /** Record that the WebSocket is open. */
    opened(): void;
    /** Record the id that the node has given in a login; without one, the watchdog is off.
     * @param {string | undefined} node */
    loggedIn(node: string | undefined): void;
    /** Record that the session has caught up, which ends the back-off. */
    online(): void;
    /** Record that a request was sent. */
    sent(): void;
    /** Record that a message has arrived. @param {boolean} isResponse */
    received(isResponse: boolean): void;
    /** Record that the WebSocket is closed. */
    stop(): void;
}
/** Looks for a ready node while the client's own node has paused the session. */
export declare class OutageWatchdog {
    #private;
    /** @param {string[]} addresses of the other nodes, or that of the load balancer
     * @param {(address: string) => void} move Called with the address to which to connect. */
    constructor(addresses: string[], move: (address: string) => void);
    /** Check at random times within a duration, which the node chooses for its crowd.
     * @param {number} duration in milliseconds */
    spreadOver(duration: number): void;
    /** Stop for good, because the pause has ended or the WebSocket is closed. */
    stop(): void;
}
