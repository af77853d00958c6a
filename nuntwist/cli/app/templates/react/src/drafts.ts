// The draft of a form: the text of its field, and the refused texts below it. The tab stores it.
//
// A draft belongs to one user id. It is shown when the client knows that this is still its user, and
// is discarded when another user follows. What is typed before then goes to the user who is found.
// That early text has no known author, so it is never stored.
import { useSyncExternalStore } from "react";
import { db } from "./db";

type Draft = { text: string; unsaved: string[] };
type StoredDraft = Draft & { owner?: typeof db.user };

const EMPTY: Draft = { text: "", unsaved: [] };
const lastVisitUser = db.user;
const stores = new Map<string, ReturnType<typeof keepDraft>>();

/** Return the state of a draft, with the functions that read and change it. */
export function useDraft(name: string) {
  const store = stores.get(name) ?? keepDraft(name);
  stores.set(name, store);
  return { ...useSyncExternalStore(store.subscribe, store.get), ...store };
}

function keepDraft(name: string) {
  // A stored draft that names no owner is that of the last visit's user, or else nobody's.
  let { owner = lastVisitUser ?? "", ...owned } = readDraft(name) ?? (EMPTY as StoredDraft);
  let early = EMPTY;
  let isOwnerPresent = false;
  let firstUser = lastVisitUser;
  const listeners = new Set<() => void>();
  const get = () => (isOwnerPresent ? owned : early);

  function subscribe(listener: () => void) {
    listeners.add(listener);
    return () => void listeners.delete(listener);
  }

  function notify() {
    for (const listener of listeners) listener();
  }

  function set(text: string, unsaved = get().unsaved) {
    const draft = { text, unsaved: unsaved.filter(Boolean) };
    if (isOwnerPresent) owned = draft;
    else early = draft;
    storeDraft(name, { owner, ...owned });
    notify();
  }

  /**
   * Put a text into the field, or below the form if the user has typed something else meanwhile.
   * `author` is the page's first user by default, whose stored writes fail when another one follows.
   */
  function giveBack(refused: string, author = firstUser) {
    if (author !== db.user) return;
    const { text, unsaved } = get();
    if (text) set(text, [...unsaved, refused]);
    else set(refused);
  }

  async function followUser() {
    firstUser ??= db.user;
    if (isOwnerPresent && db.user === owner) return;
    if (isOwnerPresent) {
      isOwnerPresent = false;
      notify();
    }
    const { ready } = db;
    await ready;
    if (isOwnerPresent || ready !== db.ready) return; // The user has changed again.
    const older = db.user === owner ? owned : EMPTY;
    const newer = early;
    owner = db.user ?? null;
    isOwnerPresent = true;
    early = EMPTY;
    set(newer.text, [...older.unsaved, ...newer.unsaved]);
    giveBack(older.text, owner);
  }

  // Leaving the page would lose the early text, so ask first.
  addEventListener("beforeunload", (event) => {
    if (early.text || early.unsaved.length) event.preventDefault();
  });

  const onUser = () => followUser().catch(console.warn);
  db.on("user", onUser);
  onUser();
  return { get, set, giveBack, subscribe };
}

// If the browser forbids storage, a draft lasts as long as the page.
function readDraft(name: string): StoredDraft | null {
  try {
    return JSON.parse(sessionStorage.getItem(`draft ${name}`) ?? "null");
  } catch {
    return null;
  }
}

function storeDraft(name: string, draft: StoredDraft) {
  try {
    sessionStorage.setItem(`draft ${name}`, JSON.stringify(draft));
  } catch (error) {
    console.warn(error);
  }
}
