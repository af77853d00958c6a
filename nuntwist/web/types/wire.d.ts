/** The details of an error. An application or a plugin may add fields of its own. */
export interface ErrorData {
    kind: string;
    reason?: string;
    /** Whether the request has not run, and should be sent again. */
    retry?: boolean;
    retry_after_ms?: number;
    /** A conflict has the key's present version and value. */
    version?: string;
    value?: any;
}
export interface WireError {
    message: string;
    data: ErrorData;
}
export interface LoginParams {
    database: string;
    token?: string | null;
    user?: string;
    session: string;
    /** This asks the node to keep the session during an outage. */
    client: "pause";
}
export interface LoginResult {
    user: string | null;
    /** The node's time, in milliseconds since 1970. */
    time: number;
    /** It is "rules" for a visitor. */
    rights: string;
    message_limit: number;
    retry_token: string;
    /** Only a visitor has roles, and only an anonymous one gets a token. */
    roles?: string[];
    token?: string;
    /** The id of a node of a replica set. */
    node?: string;
}
/** The parameters of a write of one key. `op` is set only in a transaction. */
export interface WriteParams {
    op?: "set" | "merge" | "increment" | "remove" | "check";
    key: string;
    value?: any;
    by?: number;
    if_version?: string;
    if_exists?: boolean;
    ttl_ms?: number;
    ephemeral?: boolean;
    keep_ttl?: boolean;
    renew?: boolean;
}
/** The parameters with which the node runs a write once, and in order. The section "Repeating a
 * write" of docs/reference/json.md explains each. */
export interface Numbering {
    once: number;
    answered: number;
    again: boolean;
    retry_token?: string;
    age_ms?: number;
    session?: string;
    backlog?: true;
}
/** The result of a write. `value` is the sum of an increment, or the result of a function, and
 * `values` has the sums of a transaction. The removal of a pattern has `removed` and `more`. */
export interface WriteResult {
    version: string;
    value: any;
    values: number[];
    removed: number;
    more: boolean;
}
export interface QueryParams {
    pattern: string;
    where?: object;
    order_by?: string;
    reverse?: boolean;
    limit?: number;
    after?: string;
    from?: unknown;
    to?: unknown;
    equal?: unknown;
    shallow?: boolean;
    count?: boolean;
}
export interface FunctionParams {
    name: string;
    args: object;
}
/** A sub-prefix of a shallow query, with its number of keys. */
export interface PrefixCount {
    prefix: string;
    count: number;
}
export interface QueryResult {
    entries: {
        key: string;
        value: any;
        version: string;
    }[];
    prefixes?: PrefixCount[];
    next?: string;
    count: number;
}
/** The result of `lifetime`. */
export interface LifetimeResult {
    /** In seconds since 1970. */
    expires: number | null;
}
/** The result of `upload`. That of `file_url` has only the URL. */
export interface Ticket {
    url: string;
    chunk_bytes: number;
}
/** The parameters of `transaction` and `command`. */
interface OtherParams {
    operations: WriteParams[];
    text: string;
}
/** The queue of requests treats all methods alike. So these two types have the fields of all of
 * them, and reveal a misspelt field, but not one that belongs to another method. */
export type AnyParams = WriteParams & Partial<QueryParams & FunctionParams & OtherParams>;
export type AnyResult = WriteResult & QueryResult & LifetimeResult & Ticket;
/** What is watched: patterns, a live query or a query function. */
export interface WatchTarget {
    patterns?: string[];
    query?: QueryParams;
    call?: FunctionParams;
}
export interface WatchParams extends WatchTarget {
    since?: string;
    digest?: string;
}
export interface WatchResult {
    position: string;
    reset: boolean;
    window?: string;
    fields?: NodeFields[];
}
/** The fields that the node fills in for keys that match a template, in which `*` is any segment.
 * All names are dotted paths. */
export interface NodeFields {
    template: string;
    /** Their values for a new key. */
    initial: object;
    created?: string;
    updated?: string;
    /** The fields in which the node keeps an owner or a time that the client supplies. */
    settable?: string[];
}
/** What a query function has returned or raised. The node computes `digest` from that. */
export interface CallResult {
    digest: string;
    value?: any;
    error?: WireError;
}
/** The latest value of a key, or its removal. */
export interface KeyChange {
    key: string;
    value?: any;
    version?: string;
    removed?: true;
    reason?: string;
}
/** A new result of a query function, or of a live query: its full list (`keys`) or a diff (`left`
 * and `placed`). */
export interface WindowChange extends Partial<CallResult> {
    id: string;
    keys?: string[];
    left?: string[];
    placed?: [place: number, key: string][];
    prefixes?: PrefixCount[];
    count?: number;
    truncated?: boolean;
}
/** Only the last notification of a batch has a position. */
export interface Changes {
    position?: string;
    changes: KeyChange[];
    windows?: WindowChange[];
}
export interface Published {
    key: string;
    value: any;
    from: string;
}
export interface Ended {
    /** Keys, patterns and ids of windows. */
    patterns: string[];
    /** With an error, only the subscriptions in `patterns` have ended, and the session goes on. */
    error?: WireError;
    reason: string;
}
export interface NodeEvent {
    event: "granted" | "paused" | "resumed" | "token-expiring" | "receiving" | "disowned" | "renew";
    /** A number of seconds, for `paused` and `token-expiring`; a key, for `disowned`. */
    text?: string;
}
/** The queue of requests has numeric ids, and `ask` has strings. */
export interface WireResponse {
    id: number | string;
    method?: undefined;
    result?: any;
    error?: WireError;
}
export type WireNotification = {
    id?: undefined;
} & ({
    method: "changes";
    params: Changes;
} | {
    method: "message";
    params: Published;
} | {
    method: "ended";
    params: Ended;
} | {
    method: "event";
    params: NodeEvent;
});
export type WireMessage = WireResponse | WireNotification;
/** The methods that are sent on one socket only, with their parameters and results. */
export interface SocketMethods {
    login: {
        params: LoginParams;
        result: LoginResult;
    };
    watch: {
        params: WatchParams;
        result: WatchResult;
    };
    unwatch: {
        params: WatchTarget;
        result: object;
    };
    set: {
        params: WriteParams;
        result: WriteResult;
    };
    renew: {
        params: object;
        result: {
            more: boolean;
        };
    };
    command: {
        params: {
            text: string;
        };
        result: object;
    };
}
export {};
