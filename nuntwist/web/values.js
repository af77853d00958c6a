// Stateless helpers for keys, values and JSON text.

import { failure, invalid } from "./errors.js";

/** The callback of `update` returns this to remove the key. */
export const REMOVE = Symbol("remove");

/** Names the internal method of a database with which a binding reports a write that it delays. */
export const TRACK_WRITE = Symbol.for("nuntwist.trackWrite");
/** Names the internal method with which `Accounts` reports a failed write of the former guest. */
export const REPORT_WRITE = Symbol.for("nuntwist.reportWrite");
/** The method with which `Accounts` closes a database whose user may have left. */
export const ABANDON = Symbol.for("nuntwist.abandon");

/** Generate 32 random hexadecimal digits. `crypto.randomUUID` is missing on plain http.
 * @param {(bytes: any) => unknown} [fill] replaces `crypto.getRandomValues` */
export const random = (fill) => {
  const bytes = new Uint8Array(16);
  if (fill) fill(bytes);
  else crypto.getRandomValues(bytes);
  // Refuse a function that leaves the bytes zero. All sessions would get the same secret, so the
  // node would treat them as one session and drop their writes as duplicates.
  if (!bytes.some(Boolean)) throw invalid("getRandomValues", "must fill its argument at once");
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
};

/** Copy a JSON value. React Native has no `structuredClone`. @param {any} value @returns {any} */
export const cloneOf = (value) => {
  if (Array.isArray(value)) return value.map(cloneOf);
  if (!isObject(value)) return value;
  const clone = { ...value };
  // Unlike `Object.keys`, this loop allocates nothing, which counts in a large value.
  for (const name in clone) {
    const field = clone[name];
    if (typeof field === "object" && Object.hasOwn(clone, name)) clone[name] = cloneOf(field);
  }
  return clone;
};

/** Whether two JSON values would have the same text. This skips the parts that they share, as a
 * value does with the result of a merge, and stops at the first difference. Its plain loops leave
 * little garbage, whose collection is the main cost of a large value.
 * @param {any} left @param {any} right @returns {boolean} */
export const isSameJson = (left, right) => {
  if (left === right) return true;
  if (Array.isArray(left)) {
    if (!Array.isArray(right) || left.length !== right.length) return false;
    for (let place = 0; place < left.length; place++) {
      if (!isSameJson(left[place], right[place])) return false;
    }
    return true;
  }
  if (!isObject(left) || !isObject(right)) return false;
  const rightNames = Object.keys(right);
  let place = 0;
  for (const name in left) {
    if (name !== rightNames[place] && !Object.hasOwn(left, name)) continue;
    if (name !== rightNames[place++] || !isSameJson(left[name], right[name])) return false;
  }
  return place === rightNames.length;
};

/** The JSON text of a value. Lone surrogates, which the server rejects, become U+FFFD.
 * @param {any} value */
export const encode = (value) =>
  JSON.stringify(value).replace(/\\(ud[89a-f]..|.)/g, (all, code) => (code[1] ? "\\ufffd" : all));

/** Whether JSON can represent a value without loss. Nested values are not checked.
 * @param {any} value */
const isJson = (value) => {
  if (value === null || Array.isArray(value)) return true;
  if (typeof value !== "object") {
    return typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
  }
  // Accept only plain objects. Check the length of the prototype chain, because an object from
  // another frame has a different `Object.prototype`.
  return !Object.getPrototypeOf(Object.getPrototypeOf(value) ?? value);
};

/** Copy the parameters of a request, so that the application may change its objects while the
 * request is pending. It throws `invalid` for what JSON.stringify would turn into something else,
 * such as NaN or a Map.
 * @param {object} params @returns {any} */
export const copyOf = (params) => {
  /** @this {any} @param {string} name @param {any} value */
  function check(name, value) {
    const given = this[name];
    if (given === undefined && !Array.isArray(this)) return value;
    // `toJSON` turns an invalid Date into null, which must be refused too.
    if (isJson(value) && (value !== null || given === null)) return value;
    const what = typeof given === "number" ? given : (given?.constructor?.name ?? given);
    throw failure("invalid", `"${name}" is not a JSON value: ${what}`);
  }
  try {
    return JSON.parse(JSON.stringify(params, check));
  } catch (/** @type {any} */ error) {
    throw failure("invalid", error.message);
  }
};

/** The names of the arguments and options that have a fixed type. @type {Record<string, RegExp>} */
const NAMES_BY_TYPE = {
  string: /^(key|pattern|prefix|name|type|method|database|token|user|order_by|after|if_version)$/,
  number: /^(by|limit|last|size|ttl_ms)$/,
  boolean: /^(persist|outbox|forget|reverse|shallow|count|if_exists|ephemeral|keep_ttl|throttle)$/,
  function: /^(getToken|getRandomValues|WebSocket|change|callback|onError|onprogress)$/,
  object: /^(signal|params|storage)$/,
};
/** This constant and the following ones list the option names that calls accept, separated by
 * spaces. */
export const CONDITIONS = "if_version if_exists";
export const WRITE_OPTIONS = `${CONDITIONS} ttl_ms ephemeral keep_ttl`;
export const WRITE = `signal ${WRITE_OPTIONS}`;
export const COUNT_OPTIONS = "where order_by reverse after from to equal";
export const QUERY_OPTIONS = `${COUNT_OPTIONS} limit shallow`;

/** Check a filter, and return it as it is sent. JSON.stringify would drop an undefined field, and
 * so widen the query.
 * @param {any} where */
export const encodeWhere = (where) => {
  if (!isObject(where) || !isJson(where)) throw invalid("where", "must be an object");
  const fields = Object.entries(where).map(([path, given]) => {
    const value = given?.toJSON?.() ?? given;
    if (!isJson(value) || (value && typeof value === "object"))
      throw invalid("where", `needs null, a boolean, a number or a string for "${path}"`);
    // A node that cannot search arrays refuses a list, instead of silently finding nothing.
    return [path, path.endsWith("[]") ? [value] : value];
  });
  return Object.fromEntries(fields);
};

/** Refuse a prefix of `add` that is a pattern, because its `*` would be a part of the key, or that
 * lacks a separator, because the id would become a part of its last word.
 * @param {string} prefix */
const checkPrefix = (prefix) => {
  if (prefix.endsWith("*")) throw invalid("prefix", "is a pattern: omit its *");
  if (/[\p{L}\p{M}\p{N}]$/u.test(prefix)) {
    throw invalid("prefix", `must end in a separator: write "${prefix}/"`);
  }
};

/** Matches the start of a wildcard or a variable, as in `{id}`, `${id}`, `/:id` or `/$id`. */
const PLACEHOLDER = /(?:\*|\$?\{|(\/)[:$<[])[^]*/;

/** Refuse the pattern of a query or a removal if it lacks the final `*`. The node does the same,
 * with the same advice, but the client may be offline.
 * @param {string} pattern */
export const requireFinalStar = (pattern) => {
  if (pattern.endsWith("*")) return;
  const prefix = pattern.replace(PLACEHOLDER, "$1");
  const lacksSeparator = prefix === pattern && !/[/:._-]$/.test(prefix);
  const meant = prefix ? `${prefix}${lacksSeparator ? "/" : ""}*` : "posts/*";
  throw invalid("pattern", `must end in *, as in "${meant}"; for one key, use get or remove`);
};

/** Join the arguments and the options of a call. It throws `invalid` for an option that the call
 * does not have, for a missing argument, and for a wrong type.
 * @param {object} required the arguments, by name @param {any} [options]
 * @param {string} [allowed] the names of the call's options @returns {any} */
export const checked = (required, options, allowed = "signal") => {
  options ??= {};
  if (typeof options !== "object" || !isJson(options))
    throw invalid("options", "must be an object");
  for (const name in options) {
    if (!allowed.split(" ").includes(name)) throw invalid(name, "is not an option of this call");
  }
  const all = { ...required, ...options };
  for (const [name, value] of Object.entries(all)) {
    // Refuse these options if they are undefined. Silently dropping a filter, bound or version
    // would read or overwrite more than the caller meant.
    const isRequired = name in required || /^(where|from|to|equal|if_version)$/.test(name);
    const type = Object.keys(NAMES_BY_TYPE).find((candidate) =>
      NAMES_BY_TYPE[candidate].test(name),
    );
    if (value == null && !isRequired) continue;
    if (value === undefined) throw invalid(name, "is undefined");
    if (type && typeof value !== type) throw invalid(name, `must be of type ${type}`);
    if (name === "prefix") checkPrefix(value);
    if (name === "where") all.where = encodeWhere(value);
    if (name === "args" && !isObject(value)) throw invalid(name, "must be an object");
  }
  return all;
};

/** Refuse a pattern in place of a key, because the call would silently find nothing.
 * @param {unknown} key @param {string} remedy the call that takes a pattern */
export const refusePattern = (key, remedy) => {
  if (typeof key === "string" && key.endsWith("/*")) {
    throw invalid("key", `is a pattern: use ${remedy}("${key}")`);
  }
};

/** Entries from the server whose value has a number with more digits than JavaScript keeps.
 * @type {WeakSet<object>} */
export const rounded = new WeakSet();
const LONG_NUMBER = /[:,[]\s*-?(?:[\d.]{16}|[\d.]+e)/i;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|\d[\d.e+-]*/gi;

/** The significant digits of a number. @param {string} text */
const digitsOf = (text) => text.replace(/e.*|\./gi, "").match(/[1-9](?:\d*[1-9])?/)?.[0];

/** Whether JavaScript keeps all digits of a number. @param {string} text */
const isExact = (text) => {
  const kept = String(Number(text));
  return kept === text || digitsOf(kept) === digitsOf(text);
};

/** Parse a message of the server, and add its entries with rounded numbers to `rounded`.
 * @param {string} text */
export const decode = (text) => {
  const message = JSON.parse(text);
  if (!LONG_NUMBER.test(text)) return message;
  /** @param {any} message @returns {object[]} */
  const entriesOf = ({ params, result, error }) =>
    params?.changes ?? result?.entries ?? [result ?? error?.data];
  // Not every JSON.parse exposes the source digits. So parse a copy in which each inexact number is
  // replaced by a marker, and compare the entries.
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    token[0] === '"' || isExact(token) ? token : "1e999",
  );
  if (marked === text) return message;
  const exact = entriesOf(JSON.parse(marked));
  entriesOf(message).forEach((entry, place) => {
    if (!isSameJson(entry, exact[place])) rounded.add(entry);
  });
  return message;
};

/** Whether a JSON value is an object. @param {any} value */
export const isObject = (value) => value && typeof value === "object" && !Array.isArray(value);

const ORDINARY_FIELD = { configurable: true, enumerable: true, writable: true };

/** Merge a patch into a value as the server does (RFC 7396). Only the objects that change are
 * copied, so applying a pending patch to a value that already has it costs only the patch.
 * @param {any} value @param {any} patch @returns {any} */
export const merged = (value, patch) => {
  if (!isObject(patch)) return isSameJson(value, patch) ? value : patch;
  const original = isObject(value) ? value : {};
  let result = original;
  for (const [name, field] of Object.entries(patch)) {
    const before = Object.hasOwn(original, name) ? original[name] : undefined;
    const after = field === null ? undefined : merged(before, field);
    if (after === before) continue;
    if (result === original) result = { ...original };
    if (after === undefined) delete result[name];
    // An assignment to a field with the name `__proto__` would replace the prototype.
    else Object.defineProperty(result, name, { ...ORDINARY_FIELD, value: after });
  }
  return result;
};

/** Compare keys by code point, as the server does. The operator `<` compares units of UTF-16.
 * @param {string} left @param {string} right */
export const compare = (left, right) => {
  let place = 0;
  while (place < left.length && left.charCodeAt(place) === right.charCodeAt(place)) place++;
  return (left.codePointAt(place) ?? -1) - (right.codePointAt(place) ?? -1);
};

/** Whether a key belongs to a pattern, which is a key or a prefix with `*`.
 * @param {string} pattern @param {string} key */
export const matches = (pattern, key) =>
  pattern.endsWith("*")
    ? key.startsWith(pattern.slice(0, -1)) && (pattern[0] === "$" || key[0] !== "$")
    : pattern === key;

/** The sub-prefixes of a shallow query, each with its number of keys.
 * @param {{prefix: string, count: number}[]} [prefixes] */
export const levelsOf = (prefixes = []) =>
  new Map(prefixes.map(({ prefix, count }) => [prefix, count]));

/** The public id that a node assigns to a session: the first half of the SHA-256 (FIPS 180-4) of
 * its secret id. SHA-256 is implemented here because `crypto.subtle` is asynchronous, and
 * missing on plain http.
 * @param {string} secret Up to 55 ASCII characters, which make one block. */
export function publicName(secret) {
  const primes = /** @type {number[]} */ ([]);
  for (let n = 2; primes.length < 64; n++) if (primes.every((prime) => n % prime)) primes.push(n);
  const fraction = (/** @type {number} */ root) => ((root % 1) * 2 ** 32) | 0;
  const rotate = (/** @type {number} */ word, /** @type {number} */ by) =>
    (word >>> by) | (word << -by);
  const words = new Int32Array(64);
  [...secret, "\x80"].forEach((character, at) => {
    words[at >> 2] |= character.charCodeAt(0) << (24 - 8 * (at % 4));
  });
  words[15] = 8 * secret.length;
  for (let at = 16; at < 64; at++) {
    const x = words[at - 15];
    const y = words[at - 2];
    words[at] =
      words[at - 16] +
      words[at - 7] +
      (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) +
      (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
  }
  const start = primes.slice(0, 8).map((prime) => fraction(Math.sqrt(prime)));
  const end = primes.reduce(([a, b, c, d, e, f, g, h], prime, at) => {
    const first =
      h +
      (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) +
      ((e & f) ^ (~e & g)) +
      fraction(Math.cbrt(prime)) +
      words[at];
    const second = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
    return [(first + second) | 0, a, b, c, (d + first) | 0, e, f, g];
  }, start);
  return end
    .slice(0, 4)
    .map((word, at) => ((word + start[at]) >>> 0).toString(16).padStart(8, "0"))
    .join("");
}
