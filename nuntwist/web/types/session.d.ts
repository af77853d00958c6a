import { ClientConnection } from "./connection.js";
import { Outbox } from "./outbox.js";
import { Pending, Updates } from "./pending.js";
import { EphemeralKeys } from "./presence.js";
import { Publisher } from "./publisher.js";
import { Requests } from "./requests.js";
import { SubscriptionState } from "./state.js";
import type { NuntwistError } from "./errors.js";
import type { Problem, Settings, Status } from "./nuntwist.js";
import type { Call } from "./requests.js";
import type { Login, Users } from "./users.js";
import type { Watches } from "./watches.js";
import type { AnyResult, KeyChange } from "./wire.js";
export type SharedParts = {
    settings: Settings & {
        url: string[];
    };
    users: Users;
    watches: Watches;
    /**
     * The latest accepted command for each concern.
     */
    concerns: Map<string, string>;
    /**
     * Whether writes can be stored.
     */
    isDurable: boolean;
};
export type SessionEvents = {
    /**
     * A login has confirmed the user.
     */
    onUser: (user: string | null, roles: string[]) => void;
    /**
     * A login has named another user, so the session must end.
     */
    onOtherUser: () => void;
    /**
     * Another page has adopted the writes, so the session must end.
     */
    onTaken: () => void;
    onEnd: (error: NuntwistError, isRefused: boolean) => void;
    onStatus: (status: Status, problem?: Problem) => void;
    /**
     * A call is about to be queued.
     */
    onCall: (call: Call) => void;
    /**
     * A pending write was added, changed or removed.
     */
    onPending: () => void;
    /**
     * The node has sent changes.
     */
    onChanges: (changes: KeyChange[]) => void;
    /**
     * An adopted write has failed.
     */
    onError: (error: NuntwistError, call: Call) => void;
    /**
     * New writes may not survive the page.
     */
    onStorageFailure: (reason: any) => void;
};
/** A connection with its requests, and the client's copy of the data. */
export declare class Session {
    #private;
    /** @type {ClientConnection} */
    connection: ClientConnection;
    /** @type {Outbox} */
    outbox: Outbox;
    /** @type {Requests} */
    requests: Requests;
    /** @type {EphemeralKeys} */
    presence: EphemeralKeys;
    publisher: Publisher;
    /** @type {SubscriptionState} */
    state: SubscriptionState;
    /** @type {Pending} */
    pending: Pending;
    updates: Updates;
    /** Whether the session has ended because its first login did not return the remembered user. */
    isMistaken: boolean;
    /** Whether the session has ended because another page adopted its stored writes. */
    isTaken: boolean;
    /** Start connecting.
     * @param {SharedParts} shared
     * @param {Login | undefined} assumed the user to assume until the login completes
     * @param {SessionEvents} events */
    constructor({ settings, users, watches, concerns, isDurable }: SharedParts, assumed: Login | undefined, events: SessionEvents);
    /** Act as the user of an earlier visit until the login completes. This is called if that user was
     * read from asynchronous storage after the session started.
     * @param {Login} login */
    assume(login: Login): void;
    /** Settle the promises of the requests whose effects the watches have shown. */
    settle(): void;
    /** Send a write, and apply it optimistically until it has a response.
     * @param {Call} call @param {AbortSignal} [signal] @returns {Promise<AnyResult>} */
    submit(call: Call, signal?: AbortSignal): Promise<AnyResult>;
}
