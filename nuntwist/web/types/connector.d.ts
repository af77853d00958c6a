import type { Problem } from "./nuntwist.js";
import type { TokenSource } from "./tokens.js";
export type ConnectorEvents = {
    /**
     * An attempt has chosen its `address`.
     */
    onAddress: () => void;
    /**
     * The attempt has a token, so its WebSocket must be opened now.
     */
    onPrepared: () => void;
    /**
     * The node is down, and the attempt still waits for its token.
     */
    onUnreachable: () => void;
    /**
     * The attempt has failed. The
     * arguments are those of `backOff`.
     */
    onFailure: (least?: number, problem?: Problem) => void;
    /**
     * The attempt has failed, because `getToken` has.
     */
    onTokenError: (error: any) => void;
};
export declare const MAX_RETRY_MS = 15000;
/** Decides when, and at which URL, a connection opens its next WebSocket. */
export declare class Connector {
    #private;
    /** The address of the latest attempt. */
    address: string;
    /** @param {string[]} urls the addresses of the nodes' WebSockets
     * @param {TokenSource} tokens @param {ConnectorEvents} events */
    constructor(urls: string[], tokens: TokenSource, events: ConnectorEvents);
    /** Whether there were as many failures as URLs since the session was last online. */
    get hasEachFailed(): boolean;
    /** Whether the latest attempt has not reached its node. */
    get isUnreachable(): boolean;
    /** Try the next URL. Firefox delays a WebSocket by up to a minute after repeated failures (RFC
     * 6455, section 7.2.3), so in Firefox an HTTP probe first checks that the node is up. The probe
     * also spares a `getToken` that fails while the node is down. A security policy or a proxy may
     * block the probe, so failed probes postpone the attempt only for a limited time. */
    start(): void;
    /** End the attempt or the back-off that is in progress. */
    stop(): void;
    /** Count a failure, and call a function after the back-off.
     * @param {() => void} retry
     * @param {number} least the minimum delay that the node has requested, in milliseconds
     * @param {Problem} [problem] why the attempt has failed */
    backOff(retry: () => void, least: number, problem?: Problem): void;
    /** Record that the WebSocket is open. */
    opened(): void;
    /** Record that a full or busy node has refused the WebSocket. */
    refused(): void;
    /** Forget the failures so far. */
    resetBackOff(): void;
    /** Record that a node is ready at the present URL, so that the next attempt follows soon. */
    reachable(): void;
    /** Choose the URL of the next attempt. @param {string} address */
    prefer(address: string): void;
    /** Warn if the attempt that has just failed ends a first round in which no URL was reached, which
     * suggests a wrong address. Unlike a browser, Node.js does not log a failed WebSocket. */
    warnIfUnreachable(): void;
}
