import type { Database, Settings, TypedDatabase } from "./nuntwist.js";
export type AccountState = {
    /**
     * It is `loading` until `db.ready` is
     * fulfilled. A page that starts offline then has the state of the last visit.
     */
    status: "loading" | "guest" | "signed-in";
    /**
     * The verified email address; null for a guest. While loading, this
     * field and the next two are those of the last visit.
     */
    email: string | null;
    /**
     * The user's name at GitHub or Google, if there is one.
     */
    name: string | null;
    /**
     * The URL of the user's picture there.
     */
    picture: string | null;
    /**
     * Whether the accounts server has passwords on. It is undefined until
     * the server has said so.
     */
    passwords?: boolean;
};
export type Confirmation = {
    user: string;
    mark: string;
    marksChanges?: true;
};
/** Connects to a database as the guest or the account of this browser. A page needs only one.
 * During server-side rendering, `db` is closed and `state` is `loading`.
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
    /** Who uses this browser. It is the same object until one of its fields changes.
     * @returns {AccountState} */
    get state(): AccountState;
    /** Call a function with `email` and `state`, now and after each change of the state. Returns a
     * function that unsubscribes. In React, use the hook `useAccount`.
     * @type {(listener: (email: string | null, state: AccountState) => void) => () => void} */
    subscribe: (listener: (email: string | null, state: AccountState) => void) => () => void;
    /** Return a valid token, for example for a REST request. The last token is reused for half of its
     * lifetime, and for longer by a reconnect. The promise is rejected if no valid token can be
     * obtained.
     * @type {() => Promise<string>} */
    getToken: () => Promise<string>;
    /** Delete the account or the guest, and reload the page as a new guest. The accounts server first
     * calls the application's function `delete_account`. If that fails, this call fails too.
     * @type {() => Promise<void>} */
    delete: () => Promise<void>;
}
