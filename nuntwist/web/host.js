// Checks that the JavaScript runtime has the globals that the client needs. This file also adapts
// the asynchronous key-value stores in which `users.js` saves tokens and logins.

import { failure, invalid } from "./errors.js";

/** @import { ItemStorage, Settings } from "./nuntwist.js" */
/** @typedef {(stored: string | undefined) => string | undefined} Change */
/** A function that atomically updates the string stored under `name`, after all earlier updates,
 * and returns the new string.
 * @typedef {(name: string, change: Change) => Promise<string | undefined>} UpdateItem */

/** The required globals that no option of `connect` can replace. Every current runtime has them. */
const NEEDED_GLOBALS = [
  "AbortController",
  "TextEncoder",
  "URL",
  "atob",
  "performance",
  "queueMicrotask",
];
/** If IndexedDB does not respond within this time, the login continues without it. */
const ITEM_MS = 5_000;

/** Throw an `invalid` error if the JavaScript runtime lacks a required global and the settings
 * supply no replacement. The message says how to fix that.
 * @param {Settings} settings */
export const checkHost = ({ WebSocket, getRandomValues, storage }) => {
  /** @param {string} name @param {string} remedy */
  const missing = (name, remedy) => failure("invalid", `this host has no ${name}: ${remedy}`);
  if (!WebSocket && !globalThis.WebSocket) {
    throw missing("WebSocket", 'pass "WebSocket" from the package ws');
  }
  if (!getRandomValues && !globalThis.crypto?.getRandomValues) {
    throw missing("crypto.getRandomValues", 'pass "getRandomValues", as from expo-crypto');
  }
  for (const name of NEEDED_GLOBALS) {
    if (!Reflect.get(globalThis, name)) throw missing(name, "import a polyfill first");
  }
  if (storage && [storage.getItem, storage.setItem].some((call) => typeof call !== "function")) {
    throw invalid("storage", "must have the methods getItem and setItem");
  }
};

/** The latest update of each `storage` given to `connect`. The next update waits for it.
 * @type {WeakMap<object, Promise<unknown>>} */
const lastChanges = new WeakMap();

/** Make the function that updates items in the `storage` given to `connect`.
 * @param {ItemStorage} storage @returns {UpdateItem} */
export const suppliedItems = (storage) => (name, change) => {
  // Escape the name, because secure storage on phones allows only a few kinds of characters in a
  // key.
  const key = name.replace(/[^a-z\d.-]/gi, (character) => `_${character.charCodeAt(0)}_`);
  const run = async () => {
    const stored = (await storage.getItem(key)) ?? undefined;
    const text = change(stored);
    if (text !== stored) await storage.setItem(key, text ?? "");
    return text;
  };
  const result = Promise.resolve(lastChanges.get(storage)).then(run, run);
  lastChanges.set(storage, result);
  return result;
};

/** Update a stored string in IndexedDB. Updates are rare, so each one opens and closes the
 * database. That avoids a long-lived connection, which the browser could close.
 * @type {UpdateItem} */
export const indexedItems = (name, change) =>
  new Promise((resolve, reject) => {
    const request = indexedDB.open("nuntwist users");
    setTimeout(reject, ITEM_MS);
    request.onupgradeneeded = () => request.result.createObjectStore("items");
    request.onerror = reject;
    request.onsuccess = () => {
      resolve(changeItem(request.result, name, change));
      request.result.close();
    };
  });

/** @param {IDBDatabase} database @param {string} name @param {Change} change
 * @returns {Promise<string | undefined>} */
const changeItem = (database, name, change) =>
  new Promise((resolve, reject) => {
    const transaction = database.transaction("items", "readwrite", { durability: "strict" });
    setTimeout(reject, ITEM_MS);
    transaction.onabort = reject;
    const items = transaction.objectStore("items");
    const request = items.get(name);
    request.onsuccess = () => {
      const text = change(request.result);
      transaction.oncomplete = () => resolve(text);
      try {
        if (text !== request.result) items.put(text, name);
      } catch (error) {
        reject(error);
      }
    };
  });
