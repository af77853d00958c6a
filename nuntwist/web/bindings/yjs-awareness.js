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
  /** The other clients that have a key. @type {Set<number>} */
  const others = new Set();

  /** @param {number} client @param {unknown} state */
  function receive(client, state) {
    if (typeof state !== "object" || state === null) {
      if (others.delete(client)) protocol.removeAwarenessStates(awareness, [client], origin);
      awareness.meta.delete(client);
      return;
    }
    others.add(client);
    // The node has ordered the states already, so each one counts as the newest.
    const clock = (awareness.meta.get(client)?.clock ?? 0) + 1;
    /** @type {any} */
    const source = { meta: new Map([[client, { clock }]]), states: new Map([[client, state]]) };
    const update = protocol.encodeAwarenessUpdate(source, [client]);
    protocol.applyAwarenessUpdate(awareness, update, origin);
  }

  let wasCached = false;
  const watch = keepWatching(db, `${prefix}*`, undefined, {
    tell(values, changed, _, { fromCache }) {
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
  /** A refusal is reported once, although each move of the caret repeats it. */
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
      // Other clients drop a state that has not changed for 30 s. The clock advances every 15 s.
      const clock = awareness.meta.get(awareness.clientID)?.clock;
      const hadKey = hasKey;
      hasKey = state !== null;
      try {
        // A caret is an instance of a class, which `set` refuses.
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
