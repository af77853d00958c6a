import { NuntwistError } from "./errors.js";
import { NodeClock } from "./node_clock.js";
import type { Problem, Settings, Status } from "./nuntwist.js";
import type { Login, Users } from "./users.js";
import type { Changes, Ended, LoginResult } from "./wire.js";
import type { Published, SocketMethods, WireResponse } from "./wire.js";
export type Asked = {
    method: string;
    onResult?: (result: any) => void;
    resolve: (result: any) => void;
    reject: (error: NuntwistError) => void;
};
export type Phase = "waiting" | "preparing" | "opening" | "readingToken" | "loggingIn" | "checkingUser" | "pausedAtLogin" | "catchingUp" | "online" | "paused" | "frozen" | "ended";
export type ConnectionEvents = {
    /**
     * A new socket has sent its login, which watches may follow.
     */
    onLoginSent: () => void;
    /**
     * A new socket has logged in. The status becomes `online`
     * when the promise is fulfilled.
     */
    onLogin: () => Promise<void>;
    /**
     * A login has succeeded.
     * Nothing is sent until the promise is fulfilled.
     */
    onUser: (user: string | null, roles: string[]) => Promise<void>;
    /**
     * A login returned a different user, so the session must end.
     */
    onOtherUser: () => void;
    /**
     * A login was refused, and will be retried.
     */
    onRefusal: (error: NuntwistError) => void;
    /**
     * A repeated login has ended, so writes may be sent again.
     */
    onRelogin: () => void;
    /**
     * An outage has ended, and the socket has survived it.
     */
    onResume: () => void;
    /**
     * A message is about to be sent. What is sent now precedes it.
     */
    onSending: () => void;
    onChanges: (changes: Changes) => void;
    onPublished: (message: Published) => void;
    /**
     * The user has lost the right to some subscriptions.
     * The others go on.
     */
    onRevoked: (message: Ended) => void;
    /**
     * A watch that was forbidden is allowed now.
     */
    onGranted: () => void;
    /**
     * A write has removed or replaced an ephemeral key.
     */
    onDisowned: (key: string) => void;
    /**
     * Ephemeral keys still belong to another node.
     */
    onRenew: () => void;
    /**
     * A response that is not for `ask`.
     */
    onResponse: (response: WireResponse) => void;
    /**
     * The node has not run a
     * request, and asks for a retry: on this socket after `pause` milliseconds, or else on a new one
     * or after the outage.
     */
    onNotDone: (id: WireResponse["id"], pause?: number) => void;
    /**
     * The socket is about to be dropped for a reconnect.
     */
    onLosing: () => void;
    /**
     * The socket is gone.
     */
    onDisconnect: () => void;
    /**
     * The connection has ended for
     * good.
     */
    onEnd: (error: NuntwistError, isRefused: boolean) => void;
    /**
     * Reports the status and its
     * cause, which may both be unchanged.
     */
    onStatus: (status: Status, problem?: Problem) => void;
};
/** One session with a database, which continues across reconnects. */
export declare class ClientConnection {
    #private;
    /** The secret id of the session. */
    secret: string;
    /** The public id of the session. */
    id: string;
    /** The user of the session. Before the first login, it may be assumed from an earlier visit. It
     * is undefined while unknown, and null for a token without a user.
     * @type {string | null | undefined} */
    user: string | null | undefined;
    /** The response to the last login that has confirmed `user`.
     * @type {LoginResult | undefined} */
    login: LoginResult | undefined;
    /** The retry token for a write that is first sent now: that of the login, with the log index of
     * the latest position. @type {string | undefined} */
    retryToken: string | undefined;
    /** The error that ended the connection for good. @type {NuntwistError | undefined} */
    ended: NuntwistError | undefined;
    clock: NodeClock;
    /** @param {Settings & {url: string[]}} settings @param {Users} users
     * @param {Login | undefined} assumed what the first login is expected to return
     * @param {ConnectionEvents} events */
    constructor(settings: Settings & {
        url: string[];
    }, users: Users, assumed: Login | undefined, events: ConnectionEvents);
    /** The identity under which the browser stores this session's pending writes and cached watches;
     * undefined while the user is unknown. A token without a user is its own identity, because such
     * tokens can have different permissions. */
    get owner(): string | string[] | undefined;
    /** Whether the session has logged in on this socket, and may use it. */
    get isReady(): boolean;
    /** Whether a request that is sent now is certain to run as `user`. */
    get canRead(): boolean;
    /** Whether a new socket waits for a login that is likely to succeed. */
    get hasSentLogin(): boolean;
    get canWrite(): boolean;
    /** Whether the node has lost its engine, and keeps the socket and the watches meanwhile. */
    get hasOutage(): boolean;
    /** Assume the user and the clock offset of an earlier visit, until the first login completes.
     * @param {Login} login Its `ahead` is the stored `wallOffset` of the clock. */
    assume({ user, ahead }: Login): void;
    /** Generate 32 random hexadecimal digits. */
    random(): string;
    /** Estimate the node's time, in milliseconds. */
    now(): number;
    /** Listen to an event of the browser until the connection ends.
     * @param {string} type @param {(event: Event) => void} call */
    on(type: string, call: (event: Event) => void): void;
    /** Send a message. It throws `too_large` if the message exceeds the node's size limit, because
     * the node would close the connection.
     * @param {{id: WireResponse["id"], method: string, params: object}} message */
    send(message: {
        id: WireResponse["id"];
        method: string;
        params: object;
    }): void;
    /** Send a request on the current socket only. If the socket is lost, the promise never
     * settles.
     * @template {keyof SocketMethods} Method
     * @param {Method} method @param {SocketMethods[Method]["params"]} params
     * @param {(result: SocketMethods[Method]["result"]) => void} [onResult] It is called before any
     *   later message is handled.
     * @returns {Promise<SocketMethods[Method]["result"]>} */
    ask<Method extends keyof SocketMethods>(method: Method, params: SocketMethods[Method]["params"], onResult?: (result: SocketMethods[Method]["result"]) => void): Promise<SocketMethods[Method]["result"]>;
    /** Send an empty watch as a health check. A node whose data may be stale refuses it, which causes
     * a reconnect unless the session is paused.
     * @returns {Promise<unknown>} */
    probe(): Promise<unknown>;
    /** Drop the socket, and try the next URL after a back-off.
     * @param {number} [least] the minimum delay that the node has requested, in milliseconds
     * @param {Problem} [problem] why the attempt has failed, if its socket has opened
     * @param {Status} [status] the status until then */
    reconnect(least?: number, problem?: Problem, status?: Status): void;
    /** End the connection for good.
     * @param {Status | undefined} status the final status; undefined if another session follows
     * @param {NuntwistError} error */
    end(status: Status | undefined, error: NuntwistError): void;
    /** Return the HTTP address of a path on the current node. @param {string} path */
    urlOf(path: string): string;
    /** Track a chunk of an upload, which may be the only request that can reveal a frozen node. It is
     * aborted when the next attempt to connect has its address, or the connection ends. Returns a
     * function to call when the chunk's request is over.
     * @param {AbortController} chunk */
    trackChunk(chunk: AbortController): () => void;
    /** Send an HTTP request to the current node, with the user's token.
     * @param {string} path @param {RequestInit} [options] */
    fetch(path: string, options?: RequestInit): Promise<Response>;
}
