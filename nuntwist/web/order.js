// The order of a live query, as the node computes it, so that pending writes can be placed in it.
//
// A key's "place" is the byte string by which it is sorted: the encoded value of its `order_by`
// field, followed by the key itself. It is encoded as in nuntwist/model/queries/field_index.py,
// because the cursor `after` is a place too.

import { isObject, matches } from "./values.js";

/** @import { Query } from "./nuntwist.js" */

/** The node sorts by only this many bytes of a string. */
const MAX_STRING = 1024;

/** The UTF-8 of a text, with one character for each byte. @param {string} text */
const bytesOf = (text) =>
  text.replace(/[^\0-\x7f]/gu, (character) =>
    String.fromCharCode(...new TextEncoder().encode(character)),
  );

/** If some bytes begin with the sort key of a time with three decimals, as a `Date` has, extend it to
 * the six that Python writes. @param {string} bytes */
const padTime = (bytes) =>
  // oxlint-disable-next-line no-control-regex
  bytes.replace(/^\x05\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(?=Z\0\x01)/, "$&000");

/** The bytes by which a JSON value is sorted. The first byte is the rank of its type.
 * @param {any} value */
const sortKey = (value) => {
  if (typeof value === "string") {
    const bytes = bytesOf(value.slice(0, MAX_STRING)).slice(0, MAX_STRING);
    return padTime(`\x05${bytes.replaceAll("\0", "\0\xff")}\0\x01`);
  }
  if (typeof value === "number") {
    const bytes = new Uint8Array(8);
    // Inverting the sign bit, or all bits of a negative number, makes doubles sort bytewise.
    new DataView(bytes.buffer).setFloat64(0, -Math.abs(value));
    return `\x04${String.fromCharCode(...bytes.map((byte) => (value < 0 ? ~byte : byte)))}\x80\0`;
  }
  return value === false ? "\x02" : value === true ? "\x03" : value ? "\x06" : "\x01";
};

/** The JSON type of a value; a missing value counts as null. @param {any} value */
const jsonTypeOf = (value) => (value == null ? "null" : typeof value);

/** The field at a path such as "a.b"; the path "." is the whole value.
 * @param {any} value @param {string} path */
export const fieldAt = (value, path) =>
  (path.match(/[^.]+/g) ?? []).reduce(
    (parent, name) => (isObject(parent) && Object.hasOwn(parent, name) ? parent[name] : undefined),
    value,
  );

/** Return the byte string by which a key sorts in a query's result, in ascending order. Returns
 * undefined if the key and its value do not match the query.
 * @param {Query & {pattern: string}} query @param {string} key @param {any} value */
export const placeOf = (query, key, value) => {
  const { pattern, where = {}, order_by, equal, from = equal, to = equal, after, reverse } = query;
  if (value === undefined || !matches(pattern, key)) return;
  for (const [path, wanted] of Object.entries(where)) {
    const found = path.endsWith("[]") ? fieldAt(value, path.slice(0, -2)) : [fieldAt(value, path)];
    // The wanted element of an array is in a list of one; see `encodeWhere`.
    if (!Array.isArray(found) || !found.map(sortKey).includes(sortKey([wanted].flat()[0]))) return;
  }
  const encode = order_by ? sortKey : bytesOf;
  const field = order_by ? fieldAt(value, order_by) : key;
  const bounds = [from, to].filter((bound) => bound !== undefined);
  if (bounds.length === 1 && jsonTypeOf(bounds[0]) !== jsonTypeOf(field)) return;
  const sorted = encode(field);
  const place = order_by ? sorted + bytesOf(key) : sorted;
  if (from !== undefined && sorted < encode(/** @type {any} */ (from))) return;
  if (to !== undefined && sorted > encode(/** @type {any} */ (to))) return;
  if (!after) return place;
  // An opaque cursor consists of `_c`, 8 hexadecimal digits that identify the sort order, and the
  // sort position in base64.
  const opaque = /^_c[\da-f]{8}([\w-]+)$/.exec(after)?.[1];
  const cursor = opaque ? atob(opaque.replaceAll("-", "+").replaceAll("_", "/")) : bytesOf(after);
  const start = order_by ? padTime(cursor) : cursor;
  if (reverse ? place < start : place > start) return place;
};
