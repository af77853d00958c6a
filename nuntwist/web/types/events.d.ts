import type { Listeners } from "./nuntwist.js";
export type EventState = {
    listeners: Set<{
        callback: Function;
    }>;
    emitted: number;
};
/** The events of one database. */
export declare class Events {
    #private;
    /** @param {object} database has a property such as `onstatus` for each event */
    constructor(database: object);
    /** Add a listener; returns a function that removes it. It throws `invalid` for an unknown event.
     * @param {string} name @param {Function} callback */
    add(name: string, callback: Function): () => undefined;
    /** Call the listeners of an event, and then the database's property.
     * @param {keyof Listeners} name @param {unknown[]} values */
    emit(name: keyof Listeners, ...values: unknown[]): void;
}
