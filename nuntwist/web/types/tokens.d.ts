import type { Settings, Token } from "./nuntwist.js";
export type AccountsHooks = {
    /**
     * Whether the remembered user is still
     * the user of the browser; undefined if that is unknown.
     */
    isCurrent: (user: unknown) => boolean | undefined;
    /**
     * Whether the remembered user is a guest who
     * has signed in since.
     */
    isFormerGuest: (user: unknown) => boolean;
    /**
     * Repeats the request for a token, if there is one.
     */
    resend: () => void;
};
/** @param {Settings} settings @returns {AccountsHooks | undefined} */
export declare const hooksOf: ({ getToken }: Settings) => AccountsHooks | undefined;
/** Provides the tokens of one session. */
export declare class TokenSource {
    #private;
    /** The token that the application has supplied for this socket. Even if that is an anonymous one,
     * it is independent of the anonymous user that the browser stores. @type {Token} */
    given: Token;
    /** Whether `getToken` is that of `Accounts`. Its request may wait in the queue of a busy node,
     * to which probes would add. */
    mayQueue: boolean;
    /** @param {Settings} settings @param {AbortSignal} signal aborted when the session ends
     * @param {(ms: number) => void} onFetched is told how long a token of `Accounts` has taken */
    constructor(settings: Settings, signal: AbortSignal, onFetched: (ms: number) => void);
    /** Whether a new socket can log in with `given`, without a call of `getToken`. */
    get isFresh(): boolean;
    /** Keep a token for the next login. @param {Token} token */
    keep(token: Token): void;
    /** Make the next socket call `getToken` again. */
    markStale(): void;
    /** Call `getToken`, with a timeout. @returns {Promise<Token>} */
    fetch(): Promise<Token>;
    /** Repeat a failed renewal after a back-off.
     * @param {() => void} renew
     * @param {number} expires when the old token expires, as `Date.now()` counts
     * @param {number} retries how often this renewal was repeated already */
    retryRenewal(renew: () => void, expires: number, retries: number): void;
    /** Stop the timeout, or the back-off. */
    cancel(): void;
}
