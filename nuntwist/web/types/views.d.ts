import type { Pending } from "./pending.js";
import type { Subscription, SubscriptionState } from "./state.js";
export type ViewUpdate = {
    result: any;
    changed: Set<string>;
    prefixes?: Map<string, number>;
    isReordered?: boolean;
};
export type View = {
    /**
     * Builds the next result.
     */
    update: (changed: Set<string>) => ViewUpdate;
    /**
     * Whether a pending write of a
     * matching key can change the result. Without this method, each one can.
     */
    isAffectedBy?: (key: string, value: any) => boolean;
};
/** @import { Pending } from "./pending.js" */
/** @import { Subscription, SubscriptionState, Window } from "./state.js" */
/** The arguments of a watch's callback. `isReordered` says that the result differs from the last
 * one even if no key has changed. A Map in `result` may be the view's own, which the next update
 * changes.
 * @typedef {{result: any, changed: Set<string>, prefixes?: Map<string, number>,
 *   isReordered?: boolean}} ViewUpdate */
/** @typedef {object} View
 * @property {(changed: Set<string>) => ViewUpdate} update Builds the next result.
 * @property {(key: string, value: any) => boolean} [isAffectedBy] Whether a pending write of a
 *   matching key can change the result. Without this method, each one can. */
/** The value of one key. @implements {View} */
export declare class KeyView implements View {
    #private;
    /** @param {string} key @param {Pending} pending */
    constructor(key: string, pending: Pending);
    /** @param {Set<string>} changed */
    update(changed: Set<string>): {
        result: any;
        changed: Set<string>;
    };
}
/** The keys of a pattern with their values, in the order of the keys. @implements {View} */
export declare class PatternView implements View {
    #private;
    /** @param {string} pattern @param {Pending} pending */
    constructor(pattern: string, pending: Pending);
    /** @param {Set<string>} changed */
    update(changed: Set<string>): {
        result: Map<any, any>;
        changed: Set<string>;
    };
}
/** The result of a live query. Each result is compared with the last one, so that a write which the
 * node confirms as predicted is not a second change.
 * @implements {View} */
export declare class QueryView implements View {
    #private;
    /** @param {Subscription} subscription
     * @param {boolean} isBackwards whether to reverse the query's order
     * @param {SubscriptionState} state @param {Pending} pending */
    constructor({ name, query }: Subscription, isBackwards: boolean, state: SubscriptionState, pending: Pending);
    /** @param {string} key @param {any} value */
    isAffectedBy(key: string, value: any): boolean;
    /** @param {Set<string>} marked the keys whose values may have changed */
    update(marked: Set<string>): {
        result: number | Map<any, any>;
        changed: Set<string>;
        prefixes: Map<any, any>;
        isReordered: boolean;
    };
}
