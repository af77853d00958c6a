import type { UploadOptions } from "./nuntwist.js";
import type { Call } from "./requests.js";
import type { Session } from "./session.js";
/** The uploads that have not yet written their keys. A later call that replaces or removes a key's
 * file supersedes its upload, which would otherwise undo that call. */
export declare class Uploads {
    #private;
    /** Supersede the uploads whose keys or files a call removes. @param {Call} call */
    onCall(call: Call): void;
    /** Upload a file, write its key, and return the key's version. All steps belong to one session,
     * so a change of user ends the upload. The write is neither stored nor shown while it is pending.
     * @param {() => Promise<Session>} whenOnline @param {string} key
     * @param {Blob & {name?: string}} file @param {UploadOptions} options @returns {Promise<string>} */
    run(whenOnline: () => Promise<Session>, key: string, file: Blob & {
        name?: string;
    }, options: UploadOptions): Promise<string>;
}
