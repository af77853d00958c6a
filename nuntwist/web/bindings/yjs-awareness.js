// The awareness of a Yjs document, such as names and carets: one ephemeral key for each client.

import * as protocol from "y-protocols/awareness";
import { keepWatching } from "./watching.js";
import { isTemporary } from "../errors.js";

/** @import { Database, NuntwistError } from "../types/nuntwist.js" */

/**
 * Apply the states of other clients to an awareness, until `end` is called.
 * @param {Database} db @param {string} prefix @param {protocol.Awareness} awareness
 * @param {{origin: unknown, onError: (error: NuntwistError) => void}} settings
 */
function receiveStates(db, prefix, awareness, { origin, onError }) {
  /** The Yjs client ids of the other clients whose awareness state is stored in a key.
   * @type {Set<number>} */
  const others = new Set();

  /** @param {number} client @param {unknown} state */
  function receive(client, state) {
    if (typeof state !== "object" || state === null) {
      if (others.delete(client)) protocol.removeAwarenessStates(awareness, [client], origin);
      awareness.meta.delete(client);
      return;
    }
    others.add(client);
    // Yjs ignores a state whose clock is not higher than the last one. The node delivers states in
    // order, so give each one the next clock value.
    const clock = (awareness.meta.get(client)?.clock ?? 0) + 1;
    /** @type {any} */
    const source = { meta: new Map([[client, { clock }]]), states: new Map([[client, state]]) };
    const update = protocol.encodeAwarenessUpdate(source, [client]);
    protocol.applyAwarenessUpdate(awareness, update, origin);
  }

  let wasCached = false;
  const watch = keepWatching(db, `${prefix}*`, undefined, {
    onResult(values, changed, _, { fromCache }) {
      for (const key of fromCache ? [] : wasCached ? values.keys() : changed) {
        const name = key.slice(prefix.length);
        if (/^\d{1,15}$/.test(name) && Number(name) !== awareness.clientID) {
          receive(Number(name), values.get(key)?.state);
        }
      }
      wasCached = fromCache;
    },
    onError,
  });
  return {
    end: watch.end,
    forgetClients() {
      for (const client of others) receive(client, null);
    },
  };
}

/**
 * Share an awareness until the returned function is called, which removes the key of this client
 * and forgets the other clients.
 * @param {Database} db @param {string} prefix @param {protocol.Awareness} awareness
 * @param {{origin: unknown, batchMs: number, onError: (error: NuntwistError) => void}} settings
 */
export function shareAwareness(db, prefix, awareness, { origin, batchMs, onError }) {
  const ownKey = prefix + awareness.clientID;
  let isDue = false;
  let isBusy = false;
  let isEnded = false;
  let hasKey = false;
  /** Whether the node refused the last write of this client's state. It keeps the same error from
   * being reported at every caret move. */
  let isRefused = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;

  async function send() {
    isDue = true;
    if (isBusy) return;
    isBusy = true;
    while (isDue && !isEnded) {
      isDue = false;
      let pause = batchMs;
      const state = awareness.getLocalState();
      // Yjs drops a remote state that is not renewed for 30 s. It advances the local clock every 15
      // s, so including the clock makes the value change often enough.
      const clock = awareness.meta.get(awareness.clientID)?.clock;
      const hadKey = hasKey;
      hasKey = state !== null;
      try {
        // Convert the state to plain JSON, because a caret position is a class instance, which
        // `db.set` refuses.
        const value = JSON.parse(JSON.stringify({ clock, state }));
        if (hasKey) await db.set(ownKey, value, { ephemeral: true });
        else if (hadKey) await db.remove(ownKey);
        isRefused = false;
      } catch (/** @type {any} */ error) {
        if (isTemporary(error)) {
          isDue = true;
          pause = error.data.retry_after_ms ?? 1000;
        } else if (!isRefused && !isEnded) onError(error);
        isRefused ||= !isTemporary(error);
        hasKey = hadKey;
      }
      if (!isEnded)
        await new Promise((resolve) => {
          timer = setTimeout(resolve, pause);
        });
    }
    isBusy = false;
  }

  /** @param {Record<string, number[]>} changes */
  function onUpdate({ added, updated, removed }) {
    if ([...added, ...updated, ...removed].includes(awareness.clientID)) send();
  }

  const receiver = receiveStates(db, prefix, awareness, { origin, onError });
  awareness.on("update", onUpdate);
  send();
  return () => {
    isEnded = true;
    clearTimeout(timer);
    receiver.end();
    awareness.off("update", onUpdate);
    // If the removal fails, the node removes the ephemeral key when the session ends.
    if (hasKey) db.remove(ownKey).catch(() => {});
    receiver.forgetClients();
  };
}
