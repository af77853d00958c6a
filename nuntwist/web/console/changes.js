// The steps of an action that changes something: check that its object is still as it was shown,
// send the change, and report no more about the outcome than is known.

import { NuntwistError } from "../nuntwist.js";

/** @import { Database } from "../nuntwist.js" */

/** How long an action waits for a response. A change is then no longer sent, if it is still
 * queued, because the operator does not expect it any more. */
const TIMEOUT_MS = 15_000;

/** @param {string} kind @param {string} message */
const failure = (kind, message) => new NuntwistError({ message, data: { kind } });

/** Whether an error leaves open what the node has done. @param {any} error */
export const isUnknown = (error) => error?.kind === "outcome_unknown";

/** Send a request, and fail with `silence` if it gets no response.
 * @template T @param {(signal: AbortSignal) => Promise<T>} send @param {Error} silence */
async function attempt(send, silence) {
  const deadline = new AbortController();
  const timer = setTimeout(() => deadline.abort(silence), TIMEOUT_MS);
  try {
    return await send(deadline.signal);
  } catch (/** @type {any} */ error) {
    const isLost = deadline.signal.aborted || isUnknown(error) || error.kind === "closed";
    throw isLost ? silence : error;
  } finally {
    clearTimeout(timer);
  }
}

/** Send a request that changes nothing. Without a response, it fails as `unavailable`.
 * @template T @param {(signal: AbortSignal) => Promise<T>} send */
export const read = (send) =>
  attempt(send, failure("unavailable", "The node did not respond. Nothing was changed"));

/** Send a change. Without a response, it fails as `outcome_unknown`.
 * @template T @param {(signal: AbortSignal) => Promise<T>} send */
export function change(send) {
  const message =
    "The node did not respond, so the outcome is unknown. " +
    "The change may have been made, or may still be made. Check before you repeat it";
  return attempt(send, failure("outcome_unknown", message));
}

/** Send a change that is a method of the JSON dialect.
 * @param {Database} db @param {string} method @param {Record<string, any>} params */
export const requestChange = (db, method, params) =>
  change((signal) => db.request(method, params, { signal }));

/** Make the error of a change whose object is no longer as it was shown.
 * @param {string} message */
export const conflict = (message) => failure("conflict", message);

/** Make a `conflict` with the usual message. @param {string} what names the object */
export const changedMeanwhile = (what) =>
  conflict(`Nothing was done, because ${what} has changed meanwhile. Look at it again`);

/** Read something again, and fail as `conflict` unless it is as it was shown. This is for the
 * changes that the node does not accept with `if_version`.
 * @template T @param {string} what names it in the error @param {T} shown
 * @param {(signal: AbortSignal) => Promise<T>} load */
export async function checkUnchanged(what, shown, load) {
  if (JSON.stringify(await read(load)) !== JSON.stringify(shown)) throw changedMeanwhile(what);
}
