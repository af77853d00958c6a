/** The node's time as the last login has returned it, advanced by a clock of the device. */
export declare class NodeClock {
    #private;
    /** The node's time minus `Date.now()`, in milliseconds. A later visit starts with this offset. */
    wallOffset: number;
    /** @param {number} [time] the node's present time, in milliseconds since 1970 */
    constructor(time?: number);
    /** Estimate the node's time, in milliseconds. While online, use `performance.now()`, which
     * ignores changes of the system clock. While offline, use `Date.now()`, because
     * `performance.now()` stops while the device sleeps.
     * @param {boolean} isOnline */
    now(isOnline: boolean): number;
}
