import type { Settings } from "./nuntwist.js";
export type Login = {
    user: string | null;
    roles: string[];
    ahead: number;
};
export type Item = "user" | "logins" | "scopes" | "cache";
export type Alias = [string[], string];
/** Return the name under which the last login with these credentials is remembered: "getToken",
 * "anonymous", or a hash for a fixed `token`, so that the token itself is not stored.
 * @param {Settings} settings */
export declare const kindOf: ({ getToken, token, user, database }: Settings) => string;
/** The users of one database. Without any storage, only this object knows the anonymous token. */
export declare class Users {
    #private;
    /** The namespace of this database's data in the browser's storage, which separates the databases
     * that one origin uses. It may change while `loading` is set.
     * @type {string} */
    scope: string;
    /** It is set until the asynchronous store has been read. @type {Promise<void> | undefined} */
    loading: Promise<void> | undefined;
    /** The anonymous token that this page last received. @type {string | undefined} */
    ownToken: string | undefined;
    /** Whether the anonymous user's token could not be stored. A later page could then not log in as
     * that user to send the stored writes. */
    isTemporary: boolean;
    /** @param {Settings & {url: string[]}} settings
     * @param {(reason: string) => void} onFailure The anonymous user will not outlast this page. */
    constructor(settings: Settings & {
        url: string[];
    }, onFailure: (reason: string) => void);
    /** Call a function once the storage namespace and the remembered logins have been read, or at
     * once if they already have.
     * @param {() => void} call */
    whenLoaded(call: () => void): void;
    /** Before a login, read the token that a worker or another tab may have stored. */
    refresh(): Promise<void>;
    /** The token with which to log in anonymously. Another tab may have stored it. */
    readToken(): string | undefined;
    /** Store the anonymous token of a login. It returns false if another tab or a worker has stored
     * a different token meanwhile, which is kept.
     * @param {string} token @param {string | undefined} sent the token that the login has sent */
    keepToken(token: string, sent: string | undefined): Promise<boolean>;
    /** Discard the anonymous user's token. The stored token is set to an empty string instead of
     * being removed, because otherwise another tab would log in with its in-memory copy (`ownToken`)
     * and store it again. */
    forgetToken(): void;
    /** The last login with the same kind of credential, unless its user is known to be gone.
     * @param {Settings} settings @returns {Login | undefined} */
    lastLogin(settings: Settings): Login | undefined;
    /** @param {Settings} settings @param {Login} login */
    keepLogin(settings: Settings, login: Login): void;
    forgetLogins(): void;
    /** Import cache.js, and attach a cache to the state of a session.
     * @param {import("./cache.js").Session} session */
    openCache(session: import("./cache.js").Session): Promise<void>;
    /** Delete the cache of all users. Other tabs are notified of that, and stop storing. */
    deleteCache(): void;
}
