// Uploads a file: asks for a ticket, sends the bytes in chunks, and stores the value with the receipt.

import { abortReason, failure, NuntwistError, safely } from "./errors.js";
import { operationsOf } from "./requests.js";
import { copyOf, matches } from "./values.js";
import { removesFile } from "./write_kinds.js";

/** @import { ClientConnection } from "./connection.js" */
/** @import { UploadOptions } from "./nuntwist.js" */
/** @import { Call } from "./requests.js" */
/** @import { Session } from "./session.js" */
/** @import { Ticket } from "./wire.js" */

/** An upload fails after this many attempts without progress, which take about two minutes. */
const MAX_CHUNK_FAILURES = 16;
const MAX_CHUNK_PAUSE_MS = 10_000;
const CHUNK_TIMEOUT_MS = 60_000;
/** Chunks shrink to this size after failures, because a proxy may cut a slow request. */
const MIN_CHUNK_BYTES = 1 << 16;

/** Call `end` after a delay, or as soon as a signal aborts. Returns a function that cancels this.
 * @param {number} milliseconds @param {AbortSignal | undefined} signal @param {() => void} end */
function afterDelayOrAbort(milliseconds, signal, end) {
  const cancel = () => {
    clearTimeout(timer);
    signal?.removeEventListener("abort", fire);
  };
  const fire = () => {
    cancel();
    end();
  };
  const timer = setTimeout(fire, signal?.aborted ? 0 : milliseconds);
  signal?.addEventListener("abort", fire);
  return cancel;
}

/** Send one chunk. Returns where to continue, or the `problem` that another attempt may overcome.
 * @param {ClientConnection} connection @param {string} path @param {Blob} body
 * @param {AbortSignal} [signal]
 * @returns {Promise<{offset?: number, receipt?: string, problem?: string}>} */
async function sendChunk(connection, path, body, signal) {
  const url = connection.urlOf(path);
  const attempt = new AbortController();
  const cancelTimeout = afterDelayOrAbort(CHUNK_TIMEOUT_MS, signal, () => attempt.abort());
  const stopTracking = connection.trackChunk(attempt);
  let response;
  let result;
  try {
    response = await fetch(url, { method: "PUT", body, signal: attempt.signal });
    result = await response.json().catch(() => ({}));
  } catch (error) {
    return { problem: String(error) };
  } finally {
    cancelTimeout();
    stopTracking();
  }
  if (response.ok) return result;
  const { status } = response;
  const message = result.detail ?? `the response has the status ${status}`;
  // A response without a `kind` comes from a proxy, which may accept a smaller chunk.
  const isTooLong = status === 413 && !result.kind;
  if (status >= 500 || status === 408 || status === 429 || isTooLong) return { problem: message };
  throw new NuntwistError({ message, data: { kind: "invalid", ...result } });
}

/** Send the bytes of a file, and return its receipt.
 * @param {ClientConnection} connection @param {Ticket} ticket
 * @param {Blob} file @param {UploadOptions} options */
async function sendChunks(connection, ticket, file, { onprogress, signal }) {
  let offset = 0;
  let furthest = 0;
  let failures = 0;
  let chunkBytes = ticket.chunk_bytes;
  for (;;) {
    if (signal?.aborted) throw abortReason(signal);
    if (connection.ended) throw connection.ended;
    const path = `${ticket.url}&offset=${offset}`;
    const chunk = file.slice(offset, offset + chunkBytes);
    const result = await sendChunk(connection, path, chunk, signal);
    const previous = offset;
    offset = result.offset ?? offset;
    if (offset > furthest || result.receipt) {
      furthest = offset;
      failures = 0;
      safely(() => onprogress?.({ loaded: offset, total: file.size }));
    }
    if (result.receipt) return result.receipt;
    if (offset > previous) {
      chunkBytes = Math.min(ticket.chunk_bytes, chunkBytes + MIN_CHUNK_BYTES);
      continue;
    }
    failures += 1;
    if (failures > MAX_CHUNK_FAILURES) {
      throw failure("unavailable", `the upload has failed: ${result.problem ?? "no progress"}`);
    }
    chunkBytes = Math.max(MIN_CHUNK_BYTES, chunkBytes >> 1);
    const pause = Math.min(MAX_CHUNK_PAUSE_MS, 100 * 2 ** failures);
    await new Promise((resolve) => afterDelayOrAbort(pause, signal, () => resolve(undefined)));
  }
}

/** The uploads that have not yet written their keys. A later call that replaces or removes a key's
 * file supersedes its upload, which would otherwise undo that call. */
export class Uploads {
  /** The function that fails the upload of each key. @type {Map<string, (error: any) => void>} */
  #running = new Map();

  /** Supersede the uploads whose keys or files a call removes. @param {Call} call */
  onCall(call) {
    if (!this.#running.size) return;
    for (const operation of operationsOf(call)) {
      const { op, key, pattern } = operation;
      if (op !== "remove" && !removesFile(operation)) continue;
      for (const other of this.#running.keys()) {
        if (pattern ? matches(pattern, other) : key === other) this.#supersede(other);
      }
    }
  }

  /** @param {string} key */
  #supersede(key) {
    const reason = `the upload to ${key} was superseded by a later upload or removal`;
    this.#running.get(key)?.(failure("conflict", reason));
  }

  /** Upload a file, write its key, and return the key's version. All steps belong to one session,
   * so a change of user ends the upload. The write is neither stored nor shown while it is pending.
   * @param {() => Promise<Session>} whenOnline @param {string} key
   * @param {Blob & {name?: string}} file @param {UploadOptions} options @returns {Promise<string>} */
  run(whenOnline, key, file, options) {
    const { value, name, type, onprogress, signal, ...conditions } = options;
    if (signal?.aborted) throw abortReason(signal);
    const transfer = new AbortController();
    let freeRoom = () => {};
    return new Promise((resolve, reject) => {
      const abort = () => signal && fail(abortReason(signal));
      const leave = () => {
        signal?.removeEventListener("abort", abort);
        if (this.#running.get(key) === fail) this.#running.delete(key);
      };
      const fail = (/** @type {any} */ error) => {
        leave();
        transfer.abort();
        freeRoom();
        freeRoom = () => {};
        reject(error);
      };
      const upload = async () => {
        const { connection, requests } = await whenOnline();
        if (transfer.signal.aborted) return;
        /** @param {string} method @param {object} params @param {AbortSignal} [signal] */
        const request = (method, params, signal) =>
          requests.call({ method, params: copyOf({ key, ...params }) }, signal);
        const described = { size: file.size, name: name ?? file.name, type: type ?? file.type };
        // This request is never aborted, because only its response allows freeing the room.
        const ticket = await request("upload", { ...described, value });
        const params = copyOf({ url: ticket.url });
        const cancel = { method: "cancel_upload", params, isUnnumbered: true };
        // If this request fails, the node treats the upload as idle.
        freeRoom = () => requests.call(cancel).catch(() => {});
        const chunkOptions = { onprogress, signal: transfer.signal };
        const receipt = await sendChunks(connection, ticket, file, chunkOptions);
        if (transfer.signal.aborted) return;
        // From here on, the session keeps later calls behind this one.
        leave();
        const write = { ...conditions, value: { ...value, file: { receipt, merge: true } } };
        resolve((await request("set", write, signal)).version);
      };
      this.#supersede(key);
      this.#running.set(key, fail);
      signal?.addEventListener("abort", abort);
      upload().catch(fail);
    });
  }
}
