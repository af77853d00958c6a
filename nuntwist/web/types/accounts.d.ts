import type { Database, Settings, TypedDatabase } from "./nuntwist.js";
/** Connects to a database as the guest or the account of this browser. A page needs only one.
 * During server-side rendering, `db` is closed and `email` is null.
 * @template [Schema=unknown] the type that `nun-db types` writes, to check keys and values */
export declare class Accounts<Schema = unknown> {
    #private;
    /** The database, as `connect` returns it. Do not call its `signIn` or `signOut`; link to
     * `/accounts/login/` and `/accounts/logout/` instead.
     * @readonly @type {unknown extends Schema ? Database : TypedDatabase<Schema>} */
    readonly db: unknown extends Schema ? Database : TypedDatabase<Schema>;
    /** Start connecting. It throws `invalid` as `connect` does, and for a credential in the settings.
     * @param {Omit<Settings, "token" | "getToken" | "user">} settings those of `connect` */
    constructor(settings: Omit<Settings, "token" | "getToken" | "user">);
    /** The verified email address of the account, in lower case; null for a guest. Until the accounts
     * server has responded, as when the page is offline, it is the address of the last visit. After a
     * sign-in, it is set only when `db.user` is the account.
     * @returns {string | null} */
    get email(): string | null;
    /** Call a function with `email`, now and after each change. Returns a function that unsubscribes.
     * In React, write `useSyncExternalStore(accounts.subscribe, () => accounts.email, () => null)`.
     * @type {(listener: (email: string | null) => void) => () => void} */
    subscribe: (listener: (email: string | null) => void) => () => void;
    /** Return a valid token, for example for a REST request. The last token is reused until shortly
     * before it expires, so a reconnect usually does not contact the accounts server. The promise is
     * rejected if no valid token can be obtained.
     * @type {() => Promise<string>} */
    getToken: () => Promise<string>;
    /** Delete the account or the guest, and reload the page as a new guest. The accounts server first
     * calls the application's function `delete_account`. If that fails, this call fails too.
     * @type {() => Promise<void>} */
    delete: () => Promise<void>;
}
