/** Return the first index below `length` that passes a test, or else `length`. All later indexes
 * must pass it too (binary search).
 * @param {number} length @param {(index: number) => boolean} passes */
export declare const firstIndex: (length: number, passes: (index: number) => boolean) => number;
/** A map with several items under each name. @template Item */
export declare class MultiMap<Item> {
    #private;
    /** @param {string} name */
    has(name: string): boolean;
    /** @param {string} name @returns {Iterable<Item>} */
    get(name: string): Iterable<Item>;
    names(): MapIterator<string>;
    /** @param {string} name @param {Item} item */
    add(name: string, item: Item): void;
    /** @param {string} name @param {Item} item */
    delete(name: string, item: Item): void;
}
/** Items by pattern. Finding those of a key takes one lookup for each length of a prefix, as in
 * nuntwist/client/state.py.
 * @template {{pattern: string}} Item */
export declare class PatternMap<Item extends {
    pattern: string;
}> {
    #private;
    /** @param {Item} item */
    add(item: Item): void;
    /** @param {Item} item It must have been added. */
    delete(item: Item): void;
    /** The items whose pattern matches a key. @param {string} key */
    matching(key: string): Item[];
}
/** A Map that also keeps its keys sorted, and so can list those of a pattern.
 * @template Value @extends {Map<string, Value>} */
export declare class KeyMap<Value> extends Map<string, Value> {
    #private;
    /** @param {string} key @param {Value} value */
    set(key: string, value: Value): this;
    /** @param {string} key */
    delete(key: string): boolean;
    clear(): void;
    /** The keys that match a pattern. @param {string} pattern @returns {string[]} */
    keysOf(pattern: string): string[];
}
