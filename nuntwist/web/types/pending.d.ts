import type { Operation, Options } from "./nuntwist.js";
import type { EphemeralKeys } from "./presence.js";
import type { Requests } from "./requests.js";
import type { SubscriptionState } from "./state.js";
import type { AnyResult, NodeFields } from "./wire.js";
export type Timed = Operation & {
    time?: number;
    stamp?: number;
};
export type Overlay = {
    operations: Set<Timed>;
    accumulating: number;
    base: any;
    last?: Timed;
    prediction?: Prediction;
};
export type Prediction = {
    value: any;
    base: any;
    fields?: NodeFields;
};
/** Computes the values that the application sees: the node's values with the pending writes
 * applied.
 *
 * The change notification of a write arrives before its response, and does not name the writer.
 * Applying a write twice is harmless, unless its kind accumulates, as an increment does. So a key
 * with such a pending write ignores notifications, and follows the responses. */
export declare class Pending {
    #private;
    /** @param {SubscriptionState} state
     * @param {(count: number) => void} onChange It is called with the number of writes whenever
     *   that number or a value may have changed. */
    constructor(state: SubscriptionState, onChange: (count: number) => void);
    /** The value of a key with the pending writes; undefined if there is none. @param {string} key */
    valueOf(key: string): any;
    /** The keys of a pattern that may have a value. @param {string} pattern */
    keysOf(pattern: string): string[];
    /** The keys of a pattern that have pending writes. @param {string} pattern */
    written(pattern: string): string[];
    /** Whether no earlier operation on the same key is pending. @param {Operation} operation */
    isFirst(operation: Operation): boolean;
    /** Whether an accumulating write of the same key is pending after this operation.
     * @param {Operation} operation */
    precedesAccumulating(operation: Operation): boolean;
    /** Whether a key has a pending operation with exactly this `time`.
     * @param {string} key
     * @param {any} time */
    hasTime(key: string, time: any): boolean;
    /** The number of pending writes. */
    get size(): number;
    /** Return a promise that is fulfilled when the writes that are pending now have settled, however
     * many follow them; undefined if none is pending.
     * @returns {Promise<void> | undefined} */
    whenSettled(): Promise<void> | undefined;
    /** Whether a reload would lose a pending write, even if the outbox works. */
    get hasUnstorable(): boolean;
    /** Apply a write optimistically.
     * @param {Timed[]} write @param {boolean} [isUnstorable] see `hasUnstorable` */
    add(write: Timed[], isUnstorable?: boolean): void;
    /** Optimistically apply writes that were taken over from closed tabs, and sort all pending
     * operations into the order in which they are sent.
     * @param {Timed[][]} writes */
    merge(writes: Timed[][]): void;
    /** Use the values just loaded from the offline cache as the base to which pending operations
     * apply.
     * @param {string[]} keys */
    rebase(keys: string[]): void;
    /** Change a pending operation, without moving it in the queue. Neither its old nor its new kind
     * may accumulate.
     * @param {Operation} operation @param {Partial<Operation>} fields */
    revise(operation: Operation, fields: Partial<Operation>): void;
    /** Stop applying a write optimistically, because it is now in the node's state or has failed.
     * @param {Operation[]} write
     * @param {Partial<AnyResult>} [result] the node's result; undefined after a failure */
    drop(write: Operation[], result?: Partial<AnyResult>): void;
    /** Remember the value of a key that is about to change, if the key has pending writes. Returns
     * whether it is remembered, in which case `takeTouched` reports any change.
     * @param {string} key */
    touch(key: string): boolean;
    /** Return the keys that were touched since the last call, each with whether its value differs.
     * So a write that the node confirms as predicted is not reported as a second change.
     * @returns {{key: string, value: any, hasChanged: boolean}[]} */
    takeTouched(): {
        key: string;
        value: any;
        hasChanged: boolean;
    }[];
}
export type Queue = {
    last?: Promise<any>;
    guesses: Set<Operation>;
};
/** The unfinished updates of one key. `last` is fulfilled when the last of them finishes.
 * @typedef {{last?: Promise<any>, guesses: Set<Operation>}} Queue */
/** Runs the calls of `update`. Each shows an optimistic result (a guess) at once, then waits for
 * earlier updates of the key, and writes with compare-and-set on the key's version. */
export declare class Updates {
    #private;
    /** @param {SubscriptionState} state @param {Pending} pending @param {Requests} requests
     * @param {EphemeralKeys} presence */
    constructor(state: SubscriptionState, pending: Pending, requests: Requests, presence: EphemeralKeys);
    /** Make the unfinished `update` calls of a key fail, so that they cannot undo a later write.
     * @param {string} key */
    cancel(key: string): void;
    /** @param {string} key @param {(value: any) => any} change @param {Options} options
     * @returns {Promise<any>} */
    run(key: string, change: (value: any) => any, options: Options): Promise<any>;
}
