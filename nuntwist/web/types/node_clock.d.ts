/** The clocks of one session. All times are in milliseconds. */
export declare class NodeClock {
    #private;
    /** The node's time minus that of the wall clock. A later visit starts with this offset. */
    wallOffset: number;
    /** Whether the device has slept, or its clock was corrected, since the last login. */
    get hasDiverged(): boolean;
    /** Record the time that the node has given in a login. @param {number} time */
    loggedIn(time: number): void;
    /** Estimate the node's time. An offline device may sleep, so it follows the wall clock.
     * @param {boolean} isOnline */
    now(isOnline: boolean): number;
    /** Read a clock for durations. It ignores corrections, and includes a sleep once a login has
     * confirmed it. */
    elapsed(): number;
}
