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
  useAnnounceTyping(room, text);
  return (
    <footer>
      <Typing room={room} />
      <div className="box">
        <TextBox label="Message" text={text} onText={onText} onEnter={send} readOnly={isWaiting} />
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

/** Set a key while the user types. It is ephemeral, so closing the tab also removes it. */
function useAnnounceTyping(room: string, text: string) {
  const [idleText, setIdleText] = useState(text); // A draft from an earlier visit is not typing.
  const isTyping = useOnline() && text !== "" && text !== idleText;
  useEffect(() => {
    const timer = setTimeout(setIdleText, IDLE_MS, text);
    return () => clearTimeout(timer);
  }, [text]);
  useEffect(() => {
    if (!isTyping) return;
    const key: `typing/${string}/${string}` = `typing/${room}/${db.user}`;
    db.set(key, true, { ephemeral: true }).catch(console.warn);
    return () => void db.remove(key).catch(console.warn);
  }, [room, isTyping]);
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
