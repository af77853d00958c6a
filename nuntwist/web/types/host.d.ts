import type { ItemStorage, Settings } from "./nuntwist.js";
export type Change = (stored: string | undefined) => string | undefined;
export type UpdateItem = (name: string, change: Change) => Promise<string | undefined>;
/** Throw `invalid`, with the remedy, if neither the host nor the settings have what is needed.
 * @param {Settings} settings */
export declare const checkHost: ({ WebSocket, getRandomValues, storage }: Settings) => void;
/** Make the function that updates items in the `storage` given to `connect`.
 * @param {ItemStorage} storage @returns {UpdateItem} */
export declare const suppliedItems: (storage: ItemStorage) => UpdateItem;
/** The items in IndexedDB. Changes are rare, so each opens the database, and there is no connection
 * that the browser could lose in between. @type {UpdateItem} */
export declare const indexedItems: UpdateItem;
