import { NuntwistError } from "./errors.js";
import type { Settings, Status } from "./nuntwist.js";
export type ConnectionEvents = {
    /**
     * A new socket has logged in. The status becomes `online`
     * when the promise is fulfilled.
     */
    onLogin: () => Promise<void>;
    /**
     * A login was answered.
     */
    onUser: (user: string | null, roles: string[]) => void;
    /**
     * A login has named another user, so the session must end.
     */
    onOtherUser: () => void;
    /**
     * A new token was sent on the same socket, so writes may go on.
     */
    onRenewal: () => void;
    /**
     * A message has come that answers no `ask`.
     */
    onMessage: (message: any) => void;
    /**
     * The node has not run a request, and asks for a retry.
     */
    onNotDone: (id: number) => void;
    /**
     * A silent node has told its position.
     */
    onPosition: (position: string) => void;
    /**
     * The socket is about to be given up for another one.
     */
    onLosing: () => void;
    /**
     * The socket is gone.
     */
    onDisconnect: () => void;
    /**
     * No socket will follow.
     */
    onEnd: (error: NuntwistError, isRefused: boolean) => void;
    /**
     * The status has changed.
     */
    onStatus: (status: Status) => void;
};
/** The token of the browser's anonymous user. Without `localStorage`, it lasts as long as this
 * object. */
export declare class AnonymousToken {
    #private;
    /** The token that this page has got last. @type {string | undefined} */
    own: string | undefined;
    /** @param {string} database It tells the databases of an origin apart. */
    constructor(database: string);
    /** The token with which to log in. Another tab may have stored it. */
    read(): string | undefined;
    /** @param {string} token */
    keep(token: string): void;
}
/** One session with a database, over one socket after another. */
export declare class Connection {
    #private;
    /** The public name of the session. */
    id: string;
    /** The user of the first login. It is null for a token without one, and undefined before.
     * @type {string | null | undefined} */
    user: string | null | undefined;
    /** @type {WebSocket | undefined} */
    socket: WebSocket | undefined;
    /** Whether the login of this socket was answered. */
    isReady: boolean;
    /** Why there will be no further socket. @type {NuntwistError | undefined} */
    ended: NuntwistError | undefined;
    /** @param {Settings & {url: string[]}} settings @param {AnonymousToken} anonymous
     * @param {ConnectionEvents} events */
    constructor(settings: Settings & {
        url: string[];
    }, anonymous: AnonymousToken, events: ConnectionEvents);
    /** Whether a write that is sent now is certain to be done as `user`. */
    get canWrite(): boolean;
    /** Estimate the time of the node, in milliseconds. `performance.now()` does not follow changes
     * of the user's clock, but it stops while the device sleeps, and then the page is offline. */
    now(): number;
    /** Listen to an event of the browser until the connection ends.
     * @param {string} type @param {() => void} call */
    on(type: string, call: () => void): void;
    /** Send a message. It throws `too_large` if the node would close the connection for its length.
     * @param {object} message */
    send(message: object): void;
    /** Ask on this socket. If it is lost, the promise never settles.
     * @param {string} method @param {object} params @returns {Promise<any>} */
    ask(method: string, params: object): Promise<any>;
    /** Ask for an empty watch. A node that is not current refuses it, and is left.
     * @returns {Promise<{position: string} | void>} */
    probe(): Promise<{
        position: string;
    } | void>;
    /** Give up the socket, and try the next URL after a while.
     * @param {number} [least] the milliseconds that the node has asked to wait */
    reconnect(least?: number): void;
    /** End the connection for good.
     * @param {Status | undefined} status none if another session follows
     * @param {NuntwistError} error */
    end(status: Status | undefined, error: NuntwistError): void;
}
