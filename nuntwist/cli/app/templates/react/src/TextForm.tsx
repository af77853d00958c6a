// A form with one field, which keeps the user's text until it is sent. A text that the node refuses
// comes back.
import type { NuntwistError, Write } from "nuntwist";
import { type SyntheticEvent, useEffect, useState } from "react";
import { db } from "./db";
import { useDraft } from "./drafts";
import type { ShowOutcome } from "./parts";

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
  const draft = useDraft(label);
  const [isWaiting, setIsWaiting] = useState(false);
  useEffect(() => db.on("error", (error, write) => giveBack(error, textOf(write))));

  function giveBack(error: NuntwistError, text: string | false | undefined, author?: string | null) {
    if (text && !error.data?.stored) draft.giveBack(text, author);
  }

  async function onSubmit(event: SyntheticEvent) {
    event.preventDefault();
    // The text stays in the form until the client knows the user, and so can store the write.
    setIsWaiting(true);
    await db.ready.catch(console.warn);
    setIsWaiting(false);
    const { text } = draft.get();
    if (!text) return; // The first click of a double click has sent it.
    draft.set("");
    const author = db.user;
    const request = send(text);
    showOutcome(request);
    request.catch((error) => giveBack(error, text, author));
  }

  function unsavedItem(text: string, index: number) {
    const others = draft.unsaved.toSpliced(index, 1);
    const edit = () => draft.set(text, [...others, draft.text]);
    const discard = () => confirm(`Discard “${text}”?`) && draft.set(draft.text, others);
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
          onChange={(event) => draft.set(event.target.value)}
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
