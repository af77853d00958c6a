/** The callback of `update` returns this to remove the key. */
export declare const REMOVE: unique symbol;
/** Names the internal method of a database with which a binding reports a write that it delays. */
export declare const TRACK_WRITE: unique symbol;
/** Names the internal method with which `Accounts` reports a failed write of the former guest. */
export declare const REPORT_WRITE: unique symbol;
/** The method with which `Accounts` closes a database whose user may have left. */
export declare const ABANDON: unique symbol;
/** Generate 32 random hexadecimal digits. `crypto.randomUUID` is missing on plain http.
 * @param {(bytes: any) => unknown} [fill] replaces `crypto.getRandomValues` */
export declare const random: (fill?: (bytes: any) => unknown) => string;
/** Copy a JSON value. React Native has no `structuredClone`. @param {any} value @returns {any} */
export declare const cloneOf: (value: any) => any;
/** Whether two JSON values would have the same text. This skips the parts that they share, as a
 * value does with the result of a merge, and stops at the first difference. Its plain loops leave
 * little garbage, whose collection is the main cost of a large value.
 * @param {any} left @param {any} right @returns {boolean} */
export declare const isSameJson: (left: any, right: any) => boolean;
/** The JSON text of a value. Lone surrogates, which the server rejects, become U+FFFD.
 * @param {any} value */
export declare const encode: (value: any) => string;
/** Copy the parameters of a request, so that the application may change its objects while the
 * request is pending. It throws `invalid` for what JSON.stringify would turn into something else,
 * such as NaN or a Map.
 * @param {object} params @returns {any} */
export declare const copyOf: (params: object) => any;
/** This constant and the following ones list the option names that calls accept, separated by
 * spaces. */
export declare const CONDITIONS = "if_version if_exists";
export declare const WRITE_OPTIONS = "if_version if_exists ttl_ms ephemeral keep_ttl";
export declare const WRITE = "signal if_version if_exists ttl_ms ephemeral keep_ttl";
export declare const COUNT_OPTIONS = "where order_by reverse after from to equal";
export declare const QUERY_OPTIONS = "where order_by reverse after from to equal limit shallow";
/** Check a filter, and return it as it is sent. JSON.stringify would drop an undefined field, and
 * so widen the query.
 * @param {any} where */
export declare const encodeWhere: (where: any) => any;
/** Refuse the pattern of a query or a removal if it lacks the final `*`. The node does the same,
 * with the same advice, but the client may be offline.
 * @param {string} pattern */
export declare const requireFinalStar: (pattern: string) => void;
/** Join the arguments and the options of a call. It throws `invalid` for an option that the call
 * does not have, for a missing argument, and for a wrong type.
 * @param {object} required the arguments, by name @param {any} [options]
 * @param {string} [allowed] the names of the call's options @returns {any} */
export declare const checked: (required: object, options?: any, allowed?: string) => any;
/** Refuse a pattern in place of a key, because the call would silently find nothing.
 * @param {unknown} key @param {string} remedy the call that takes a pattern */
export declare const refusePattern: (key: unknown, remedy: string) => void;
/** Entries from the server whose value has a number with more digits than JavaScript keeps.
 * @type {WeakSet<object>} */
export declare const rounded: WeakSet<object>;
/** Parse a message of the server, and add its entries with rounded numbers to `rounded`.
 * @param {string} text */
export declare const decode: (text: string) => any;
/** Whether a JSON value is an object. @param {any} value */
export declare const isObject: (value: any) => any;
/** Merge a patch into a value as the server does (RFC 7396). Only the objects that change are
 * copied, so applying a pending patch to a value that already has it costs only the patch.
 * @param {any} value @param {any} patch @returns {any} */
export declare const merged: (value: any, patch: any) => any;
/** Compare keys by code point, as the server does. The operator `<` compares units of UTF-16.
 * @param {string} left @param {string} right */
export declare const compare: (left: string, right: string) => number;
/** Whether a key belongs to a pattern, which is a key or a prefix with `*`.
 * @param {string} pattern @param {string} key */
export declare const matches: (pattern: string, key: string) => boolean;
/** The sub-prefixes of a shallow query, each with its number of keys.
 * @param {{prefix: string, count: number}[]} [prefixes] */
export declare const levelsOf: (prefixes?: {
    prefix: string;
    count: number;
}[]) => Map<string, number>;
/** The public id that a node assigns to a session: the first half of the SHA-256 (FIPS 180-4) of
 * its secret id. SHA-256 is implemented here because `crypto.subtle` is asynchronous, and
 * missing on plain http.
 * @param {string} secret Up to 55 ASCII characters, which make one block. */
export declare function publicName(secret: string): string;
