// Text that the user has typed and the node has not stored. It outlasts a change of room and a reload.
//
// A draft is named after what it will write: "users/", "rooms/", "messages/ROOM/", or the key of an
// edited message.
import { useState, useSyncExternalStore } from "react";
import { db } from "./db";

type Drafts = Record<string, string | undefined>;

let drafts = readDrafts();
const listeners = new Set<() => void>();

function readDrafts(): Drafts {
  try {
    return JSON.parse(sessionStorage.getItem("drafts") ?? "{}");
  } catch {
    return {}; // If the browser forbids storage, a draft lasts as long as the page.
  }
}

export function replaceDrafts(next: Drafts) {
  drafts = next;
  for (const listener of listeners) listener();
  try {
    sessionStorage.setItem("drafts", JSON.stringify(drafts));
  } catch (error) {
    console.warn(error);
  }
}

export const setDraft = (name: string, text: string | undefined) => replaceDrafts({ ...drafts, [name]: text });

export const hasDrafts = () => Object.values(drafts).some((text) => text?.trim());

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

export const useDrafts = () => useSyncExternalStore(subscribe, () => drafts);

/** Put a text into its field, or beside it if the user has typed something else there meanwhile. */
function giveBack(name: string, text: string) {
  setDraft(drafts[name] ? db.newKey(`${name.replace(/\/?$/, "/")}unsaved/`) : name, text);
}

/** Move a text that is beside its field into the field. What was in the field takes its place. */
export function swapDrafts(name: string, field: string) {
  replaceDrafts({ ...drafts, [name]: drafts[field], [field]: drafts[name] });
}

/** The text of a field. `send` writes it, and gives it back if the write fails. */
export function useDraft(name: string, write: (text: string) => Promise<unknown>) {
  const text = useSyncExternalStore(subscribe, () => drafts[name]);
  const [isWaiting, setIsWaiting] = useState(false);
  async function send() {
    // The text stays in its field until the client knows the user, and so can store the write.
    setIsWaiting(true);
    await db.ready.finally(() => setIsWaiting(false));
    const typed = drafts[name]?.trim();
    if (!typed) return; // The first click of a double click has sent it.
    setDraft(name, undefined);
    await write(typed).catch((error) => {
      // A write that stays stored has not failed. It is sent when its user is back.
      if (error.data?.stored) return;
      giveBack(name, typed);
      throw error;
    });
  }
  return { text, onText: (next: string | undefined) => setDraft(name, next), send, isWaiting };
}

// A write that is refused after a reload has no promise, so take its text from the request.
db.on("error", (_error, { method, params }) => {
  const { key, value } = method === "transaction" ? params.operations[0] : params;
  const [kind, room] = key?.split("/") ?? [];
  if (kind === "messages" && value?.text) giveBack(method === "merge" ? key : `messages/${room}/`, value.text);
  else if (value?.name) giveBack(`${kind}/`, value.name);
});

// Some browsers cannot store pending writes, so ask before the page is left.
addEventListener("beforeunload", (event) => {
  if (db.pending && !db.durable) event.preventDefault();
});
