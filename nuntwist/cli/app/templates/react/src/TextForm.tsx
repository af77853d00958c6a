// A form with one field, which never discards typed text. The tab stores the text until it is sent,
// and a text that the node refuses comes back.
import type { NuntwistError, Write } from "nuntwist";
import { type SyntheticEvent, useEffect, useState } from "react";
import { flushSync } from "react-dom";
import { db } from "./db";
import type { ShowOutcome } from "./parts";

type Draft = { text: string; unsaved: string[] };
type Props = {
  label: string;
  button: string;
  type?: string;
  send: (text: string) => Promise<unknown>;
  /** Find the text in a write that is refused after a reload. */
  textOf: (write: Write) => string | false | undefined;
  showOutcome: ShowOutcome;
};

export function TextForm({ label, button, type, send, textOf, showOutcome }: Props) {
  const [draft, setDraft] = useState(() => readDraft(label) ?? { text: "", unsaved: [] });
  const [isWaiting, setIsWaiting] = useState(false);
  useEffect(() => storeDraft(label, draft), [label, draft]);
  useEffect(() => db.on("error", (error, write) => giveBack(error, textOf(write))), [textOf]);

  // If the user has typed something else meanwhile, the refused text goes below the form.
  function giveBack(error: NuntwistError, refused: string | false | undefined) {
    if (!refused || error.data?.stored) return;
    setDraft(({ text, unsaved }) => (text ? { text, unsaved: [...unsaved, refused] } : { text: refused, unsaved }));
  }

  async function onSubmit(event: SyntheticEvent<HTMLFormElement>) {
    event.preventDefault();
    const field = event.currentTarget.querySelector("input")!;
    // The text stays in the form until the client knows the user, and so can store the write.
    setIsWaiting(true);
    await db.ready.catch(console.warn);
    setIsWaiting(false);
    const text = field.value;
    if (!text) return; // The first click of a double click has sent it.
    flushSync(() => setDraft(({ unsaved }) => ({ text: "", unsaved })));
    const request = send(text);
    showOutcome(request);
    request.catch((error) => giveBack(error, text));
  }

  function unsavedItem(text: string, index: number) {
    const others = draft.unsaved.toSpliced(index, 1);
    const edit = () => setDraft({ text, unsaved: [...others, draft.text].filter(Boolean) });
    const discard = () => confirm(`Discard “${text}”?`) && setDraft({ ...draft, unsaved: others });
    return (
      <p key={index}>
        <span>Not saved: {text}</span>
        <button className="quiet" onClick={edit}>Edit</button>
        <button className="quiet" onClick={discard}>Discard</button>
      </p>
    );
  }

  return (
    <>
      <form onSubmit={onSubmit}>
        <input
          type={type}
          aria-label={label}
          placeholder={label}
          maxLength={280}
          autoComplete="off"
          required
          readOnly={isWaiting}
          value={draft.text}
          onChange={({ target: { value } }) => setDraft(({ unsaved }) => ({ text: value, unsaved }))}
        />
        <button>{button}</button>
      </form>
      <div className="unsaved">{draft.unsaved.map(unsavedItem)}</div>
    </>
  );
}

export function hasUnsentText() {
  const fields = [...document.querySelectorAll<HTMLInputElement>("form input")];
  return fields.some((field) => field.value) || Boolean(document.querySelector(".unsaved p"));
}

// Some browsers cannot store pending writes, so ask before the page is left.
addEventListener("beforeunload", (event) => {
  if (db.pending && !db.durable) event.preventDefault();
});

// If the browser forbids storage, a draft lasts as long as the page.
function readDraft(name: string): Draft | null {
  try {
    return JSON.parse(sessionStorage.getItem(`draft ${name}`) ?? "null");
  } catch {
    return null;
  }
}

function storeDraft(name: string, draft: Draft) {
  try {
    sessionStorage.setItem(`draft ${name}`, JSON.stringify(draft));
  } catch (error) {
    console.warn(error);
  }
}
