import type { UploadOptions } from "./nuntwist.js";
import type { Session } from "./session.js";
/** Upload a file, set its key, and return the key's version. All steps belong to one session, so a
 * change of user ends the upload. The write is neither stored nor shown while it is pending.
 * @param {Session} session @param {string} key @param {Blob & {name?: string}} file
 * @param {UploadOptions} options @returns {Promise<string>} */
export declare function uploadFile({ connection, requests }: Session, key: string, file: Blob & {
    name?: string;
}, options: UploadOptions): Promise<string>;
