// Text that the user has typed and the node has not stored. It outlasts a change of room and a reload.
//
// A draft is named after what it will write: "users/", "rooms/", "messages/ROOM/", or the key of an
// edited message.
//
// The drafts belong to one user id. They are shown when the client knows that this is still its user,
// and are discarded when another user follows. What is typed before then goes to the user who is found.
// That early text has no known author, so it is never stored.
import { useState, useSyncExternalStore } from "react";
import { db } from "./db";

type Drafts = Record<string, string | undefined>;
type StoredDrafts = Drafts & { owner?: typeof db.user };

// Stored drafts that name no owner are those of the last visit's user, or else nobody's.
let { owner = db.user ?? "", ...owned } = readDrafts();
let early: Drafts = {};
let isOwnerPresent = false;
const currentDrafts = (): Drafts => (isOwnerPresent ? owned : early);
const listeners = new Set<() => void>();

function readDrafts(): StoredDrafts {
  try {
    return JSON.parse(sessionStorage.getItem("drafts") ?? "{}");
  } catch {
    return {}; // If the browser forbids storage, a draft lasts as long as the page.
  }
}

export function replaceDrafts(next: Drafts) {
  if (isOwnerPresent) owned = next;
  else early = next;
  for (const listener of listeners) listener();
  try {
    sessionStorage.setItem("drafts", JSON.stringify({ owner, ...owned }));
  } catch (error) {
    console.warn(error);
  }
}

async function followUser() {
  if (isOwnerPresent && db.user === owner) return;
  isOwnerPresent = false;
  replaceDrafts(early);
  const { ready } = db;
  await ready;
  if (isOwnerPresent || ready !== db.ready) return; // The user has changed again.
  const older: Drafts = db.user === owner ? owned : {};
  const newer = early;
  owner = db.user ?? null;
  isOwnerPresent = true;
  early = {};
  replaceDrafts(newer);
  for (const [name, text] of Object.entries(older)) if (text !== undefined) giveBack(name, text);
}

const onUser = () => followUser().catch(console.warn);
db.on("user", onUser);
onUser();

export const setDraft = (name: string, text: string | undefined) => replaceDrafts({ ...currentDrafts(), [name]: text });

export const hasDrafts = () => Object.values(currentDrafts()).some((text) => text?.trim());

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

export const useDrafts = () => useSyncExternalStore(subscribe, currentDrafts);

/** Put a text into its field, or beside it if the user has typed something else there meanwhile. */
function giveBack(name: string, text: string) {
  setDraft(currentDrafts()[name] ? db.newKey(`${name.replace(/\/?$/, "/")}unsaved/`) : name, text);
}

/** Move a text that is beside its field into the field. What was in the field takes its place. */
export function swapDrafts(name: string, field: string) {
  const drafts = currentDrafts();
  replaceDrafts({ ...drafts, [name]: drafts[field], [field]: drafts[name] });
}

/** The text of a field. `send` writes it, and gives it back if the write fails. */
export function useDraft(name: string, write: (text: string) => Promise<unknown>) {
  const text = useSyncExternalStore(subscribe, () => currentDrafts()[name]);
  const [isWaiting, setIsWaiting] = useState(false);
  async function send() {
    // The text stays in its field until the client knows the user, and so can store the write.
    setIsWaiting(true);
    await db.ready.finally(() => setIsWaiting(false));
    const typed = currentDrafts()[name]?.trim();
    if (!typed) return; // The first click of a double click has sent it.
    setDraft(name, undefined);
    const author = db.user;
    await write(typed).catch((error) => {
      // A write that stays stored has not failed. It is sent when its user is back.
      if (error.data?.stored) return;
      if (db.user === author) giveBack(name, typed);
      throw error;
    });
  }
  return { text, onText: (next: string | undefined) => setDraft(name, next), send, isWaiting };
}

// A write that is refused after a reload has no promise, so take its text from the request.
db.on("error", (_error, { method, params }) => {
  const operations: (typeof params)[] = method === "transaction" ? params.operations : [params];
  // The writes of a former user fail after the change of user. Each write has its author in a key.
  if (!operations.some(({ key }) => key?.split("/").includes(db.user))) return;
  const [{ key, value }] = operations;
  const [kind, room] = key?.split("/") ?? [];
  if (kind === "messages" && value?.text) giveBack(method === "merge" ? key : `messages/${room}/`, value.text);
  else if (value?.name) giveBack(`${kind}/`, value.name);
});

// Early text is not stored, and some browsers cannot store pending writes, so ask before the page is left.
addEventListener("beforeunload", (event) => {
  const hasEarlyText = !isOwnerPresent && hasDrafts();
  if (hasEarlyText || (db.pending && !db.durable)) event.preventDefault();
});
