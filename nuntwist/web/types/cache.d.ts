import type { ClientConnection } from "./connection.js";
import type { Outbox } from "./outbox.js";
import type { Pending } from "./pending.js";
import type { Subscription, SubscriptionState } from "./state.js";
import type { KeyChange } from "./wire.js";
export type Entry = Pick<KeyChange, "value" | "version">;
export type Digest = {
    hash: number;
    size: number;
};
export type Row = Entry & Digest & {
    key: string;
    isRounded: boolean;
};
export type Head = Digest & {
    id: string;
    position: string;
    time: number;
    used: number;
};
export type Copy = {
    subscription: Subscription;
    /**
     * The state at `position`.
     */
    entries: Map<string, Entry>;
    position: string;
    /**
     * When the watch was last saved or queued for saving.
     */
    time: number;
    /**
     * The log position of that time, unless the node has refused to
     * resume the watch since.
     */
    savedPosition?: string;
    /**
     * The keys that have changed since `position`.
     */
    touched: Set<string>;
    /**
     * The keys whose rows may differ from `entries`.
     */
    unsaved: Set<string>;
    /**
     * The digest of each row at the last attempt to save.
     */
    digests: Map<string, Digest>;
    /**
     * The sum of `digests`.
     */
    digest: Digest;
    /**
     * Whether `entries` is being updated with the node's changes.
     */
    isLive?: boolean;
    /**
     * The keys of a live query when `entries` was last updated.
     */
    order?: string[];
    /**
     * Whether this page has loaded or saved the watch.
     */
    isStored?: boolean;
    /**
     * How many consecutive saves have found rows from another tab.
     */
    misses?: number;
    /**
     * Whether this page no longer stores the watch.
     */
    isDropped?: boolean;
};
export type Stored = Omit<Copy, "subscription">;
export type Session = {
    connection: ClientConnection;
    state: SubscriptionState;
    pending: Pending;
    outbox: Outbox;
};
export type Context = Session & {
    database: string;
    rounded: WeakSet<object>;
    matches: (pattern: string, key: string) => boolean;
};
/** The cache of one session. If the storage fails, the page continues without it. */
export declare class Cache {
    #private;
    /** @param {Context} context */
    constructor(context: Context);
    /** Load a new watch's cached keys from IndexedDB into the client's in-memory state, and save the
     * watch's changes from now on.
     * @param {Subscription} subscription */
    load(subscription: Subscription): Promise<void>;
    /** Restore the cached values of the keys that the node did not send when it resumed a watch from
     * the cached log position. Those keys are unchanged on the node, but an overlapping watch may
     * have loaded other values for them.
     * @param {Subscription} subscription @param {Set<string>} received */
    confirm(subscription: Subscription, received: Set<string>): void;
    /** Let the next `commit` save a watch even if it is unchanged. The node has sent all of its keys, so
     * it would not resume from the saved log position either.
     * @param {Subscription} subscription */
    forgetPosition(subscription: Subscription): void;
    /** Record that a watch is changing, so that the next `commit` saves it.
     * @param {Subscription} subscription @param {string} [key] the key that is changing, if any */
    touch(subscription: Subscription, key?: string): void;
    /** Schedule the changed watches for saving, now that the client has all changes up to the log
     * position `position`. Watches that the node has not confirmed yet are skipped.
     * @param {string} position */
    commit(position: string): void;
    /** Stop updating the cache for a watch that has ended. Its stored rows remain.
     * @param {Subscription} [subscription] */
    release(subscription?: Subscription): void;
    /** Delete a watch that the node has refused. @param {Subscription} subscription */
    remove(subscription: Subscription): void;
    /** Delete the user's watches, because the node has refused the login. */
    clear(): Promise<void>;
    /** Save the remaining changes, and close the storage.
     * @param {boolean} isRefused whether the login was refused, which deletes the user's watches */
    end(isRefused: boolean): Promise<void>;
}
