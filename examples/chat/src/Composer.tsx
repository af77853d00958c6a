import { useWatch } from "nuntwist/react";
import { type KeyboardEvent, useEffect, useState } from "react";
import { db, idsOf } from "./db";
import { useDraft } from "./drafts";
import { ImageButton } from "./images";
import { IconButton, Name, useOnline } from "./parts";

const IDLE_MS = 5000;

export function Composer({ room }: { room: string }) {
  const { text = "", onText, send, isWaiting } = useDraft(`messages/${room}/`, (text) => {
    document.querySelector(".messages")?.scrollTo(0, 0); // The list scrolls from its end.
    return db.add(`messages/${room}/${db.user}/`, { text });
  });
  const onTyping = useAnnounceTyping(room, text);
  function onInput(next: string) {
    onTyping(next);
    onText(next);
  }
  return (
    <footer>
      <Typing room={room} />
      <div className="box">
        <TextBox label="Message" text={text} onText={onInput} onEnter={send} readOnly={isWaiting} />
        <ImageButton room={room} />
        <IconButton icon="send" label="Send" className="icon primary" disabled={!text.trim()} onClick={send} />
      </div>
    </footer>
  );
}

type BoxProps = { label: string; text: string; onText(text: string): void; onEnter(): void; onEscape?(): void; autoFocus?: boolean; readOnly: boolean };

export function TextBox({ label, text, onText, onEnter, onEscape, autoFocus, readOnly }: BoxProps) {
  function onKeyDown(event: KeyboardEvent) {
    if (event.key === "Escape") onEscape?.();
    if (event.key !== "Enter" || event.shiftKey || event.nativeEvent.isComposing) return;
    event.preventDefault();
    onEnter();
  }
  return (
    <textarea aria-label={label} placeholder={label} rows={1} maxLength={2000} autoFocus={autoFocus} readOnly={readOnly}
      value={text} onChange={(event) => onText(event.target.value)} onKeyDown={onKeyDown}
      onFocus={autoFocus ? ({ target }) => target.setSelectionRange(text.length, text.length) : undefined} />
  );
}

/**
 * Set a key while the user types. It is ephemeral, so closing the tab also removes it. Returns the
 * function to call with each typed text, because a draft from an earlier visit is not typing.
 */
function useAnnounceTyping(room: string, text: string) {
  const [typed, setTyped] = useState("");
  const isTyping = useOnline() && text !== "" && text === typed;
  useEffect(() => {
    const timer = setTimeout(setTyped, IDLE_MS, "");
    return () => clearTimeout(timer);
  }, [typed]);
  useEffect(() => {
    if (!isTyping) return;
    const key: `typing/${string}/${string}` = `typing/${room}/${db.user}`;
    db.set(key, true, { ephemeral: true }).catch(console.warn);
    return () => void db.remove(key).catch(console.warn);
  }, [room, isTyping]);
  return setTyped;
}

function Typing({ room }: { room: string }) {
  const { data, fromCache } = useWatch(db, `typing/${room}/*`, { limit: 3 });
  const [first, second] = useOnline() && !fromCache ? idsOf(data).filter((user) => user !== db.user) : [];
  return (
    <small className="typing">
      {second ? "Several people are typing…" : first && <><Name user={first} /> is typing…</>}
    </small>
  );
}
