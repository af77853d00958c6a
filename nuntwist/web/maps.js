// Maps that find the patterns of a key, and the keys of a pattern, without visiting the others.

import { matches } from "./values.js";

/** A block of sorted keys is split at this length, so that an insertion moves only a few keys. */
const MAX_BLOCK = 512;

/** Return the first index below `length` that passes a test, or else `length`. All later indexes
 * must pass it too (binary search).
 * @param {number} length @param {(index: number) => boolean} passes */
export const firstIndex = (length, passes) => {
  let low = 0;
  let high = length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (passes(middle)) high = middle;
    else low = middle + 1;
  }
  return low;
};

/** A map with several items under each name. @template Item */
export class MultiMap {
  /** @type {Map<string, Set<Item>>} */
  #items = new Map();

  /** @param {string} name */
  has(name) {
    return this.#items.has(name);
  }

  /** @param {string} name @returns {Iterable<Item>} */
  get(name) {
    return this.#items.get(name) ?? [];
  }

  names() {
    return this.#items.keys();
  }

  /** @param {string} name @param {Item} item */
  add(name, item) {
    const items = this.#items.get(name) ?? new Set();
    this.#items.set(name, items.add(item));
  }

  /** @param {string} name @param {Item} item */
  delete(name, item) {
    const items = this.#items.get(name);
    if (items?.delete(item) && !items.size) this.#items.delete(name);
  }
}

/** Items by pattern. Finding those of a key takes one lookup for each length of a prefix, as in
 * nuntwist/client/state.py.
 * @template {{pattern: string}} Item */
export class PatternMap {
  /** @type {MultiMap<Item>} */
  #byPattern = new MultiMap();
  /** How many items have a prefix of each length. @type {Map<number, number>} */
  #prefixLengths = new Map();

  /** @param {Item} item */
  add(item) {
    this.#byPattern.add(item.pattern, item);
    this.#count(item.pattern, 1);
  }

  /** @param {Item} item It must have been added. */
  delete(item) {
    this.#byPattern.delete(item.pattern, item);
    this.#count(item.pattern, -1);
  }

  /** The items whose pattern matches a key. @param {string} key */
  matching(key) {
    const found = key.endsWith("*") ? [] : [...this.#byPattern.get(key)];
    for (const length of this.#prefixLengths.keys()) {
      const pattern = `${key.slice(0, length)}*`;
      if (length > key.length || !this.#byPattern.has(pattern) || !matches(pattern, key)) continue;
      for (const item of this.#byPattern.get(pattern)) found.push(item);
    }
    return found;
  }

  /** @param {string} pattern @param {number} change */
  #count(pattern, change) {
    if (!pattern.endsWith("*")) return;
    const length = pattern.length - 1;
    const count = (this.#prefixLengths.get(length) ?? 0) + change;
    if (count) this.#prefixLengths.set(length, count);
    else this.#prefixLengths.delete(length);
  }
}

/** A Map that also keeps its keys sorted, and so can list those of a pattern.
 * @template Value @extends {Map<string, Value>} */
export class KeyMap extends Map {
  /** The sorted keys, in blocks. A block is empty only if it is the only one. @type {string[][]} */
  #blocks = [[]];

  /** @param {string} key @param {Value} value */
  set(key, value) {
    if (!this.has(key)) {
      const { number, block, index } = this.#locate(key);
      block.splice(index, 0, key);
      if (block.length === MAX_BLOCK)
        this.#blocks.splice(number + 1, 0, block.splice(MAX_BLOCK / 2));
    }
    return super.set(key, value);
  }

  /** @param {string} key */
  delete(key) {
    if (!super.delete(key)) return false;
    const { number, block, index } = this.#locate(key);
    block.splice(index, 1);
    if (!block.length && this.size) this.#blocks.splice(number, 1);
    return true;
  }

  clear() {
    super.clear();
    this.#blocks = [[]];
  }

  /** The keys that match a pattern. @param {string} pattern @returns {string[]} */
  keysOf(pattern) {
    if (!pattern.endsWith("*")) return this.has(pattern) ? [pattern] : [];
    const prefix = pattern.slice(0, -1);
    const found = [];
    let { number, index } = this.#locate(prefix);
    for (; number < this.#blocks.length; number++) {
      for (const block = this.#blocks[number]; index < block.length; index++) {
        const key = block[index];
        if (!key.startsWith(prefix)) return found;
        if (matches(pattern, key)) found.push(key);
      }
      index = 0;
    }
    return found;
  }

  /** Find where a key is, or belongs. @param {string} key */
  #locate(key) {
    const blocks = this.#blocks;
    const number = firstIndex(blocks.length - 1, (before) => blocks[before + 1][0] > key);
    const block = blocks[number];
    const index = firstIndex(block.length, (candidate) => block[candidate] >= key);
    return { number, block, index };
  }
}
