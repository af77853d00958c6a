// The draft of a form: the text of its field, and the refused texts below it. The tab stores it.
//
// A draft belongs to one user id. It is shown when the client knows that this is still its user, and
// is discarded when another user follows. What is typed before then goes to the user who is found.
// That early text has no known author, so it is never stored.
const EMPTY = { text: "", unsaved: [] };

/** Return the functions that read and change a draft. `onChange` gets each new state. */
export function keepDraft(db, name, onChange) {
  // A stored draft that names no owner is that of the last visit's user, or else nobody's.
  let { owner = db.user ?? "", ...owned } = readDraft(name) ?? EMPTY;
  let early = EMPTY;
  let isOwnerPresent = false;
  let firstUser = db.user;
  const get = () => (isOwnerPresent ? owned : early);

  function set(text, unsaved = get().unsaved) {
    const draft = { text, unsaved: unsaved.filter(Boolean) };
    if (isOwnerPresent) owned = draft;
    else early = draft;
    storeDraft(name, { owner, ...owned });
    onChange(draft);
  }

  /**
   * Put a text into the field, or below the form if the user has typed something else meanwhile.
   * `author` is the page's first user by default, whose stored writes fail when another one follows.
   */
  function giveBack(refused, author = firstUser) {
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
      onChange(early);
    }
    const { ready } = db;
    await ready;
    if (isOwnerPresent || ready !== db.ready) return; // The user has changed again.
    const older = db.user === owner ? owned : EMPTY;
    const newer = early;
    owner = db.user;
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
  return { get, set, giveBack };
}

// If the browser forbids storage, a draft lasts as long as the page.
function readDraft(name) {
  try {
    return JSON.parse(sessionStorage.getItem(`draft ${name}`));
  } catch {
    return null;
  }
}

function storeDraft(name, draft) {
  try {
    sessionStorage.setItem(`draft ${name}`, JSON.stringify(draft));
  } catch (error) {
    console.warn(error);
  }
}
