import { useWatch } from "nuntwist/react";
import { useState } from "react";
import { TextBox } from "./Composer";
import { authorOf, db, idOf, type Message, type MessageKey } from "./db";
import { Picture } from "./images";
import { Avatar, IconButton, Name, useOnline } from "./parts";

const PAGE_SIZE = 30;
const GROUP_MS = 5 * 60 * 1000;

type Props = { room: string; isModerator: boolean };

export const useLatest = (room: string) => useWatch(db, `messages/${room}/*`, { order_by: "at", last: PAGE_SIZE });

export const Messages = (props: Props) => (
  <div className="messages" role="log" aria-label="Messages" tabIndex={0}>
    <div><Page {...props} /></div>
  </div>
);

/**
 * A batch of the last messages up to a time. To load older ones, it fixes its own start and renders
 * another `Page` before it. Each batch is a live query, so it also shows edits and removals.
 */
function Page({ to, ...props }: Props & { to?: number }) {
  const [from, setFrom] = useState<number>();
  const { data, pending, error } = useWatch(db, `messages/${props.room}/*`, {
    order_by: "at",
    ...(to !== undefined && { to }),
    ...(from === undefined ? { last: PAGE_SIZE } : { from, last: 1000 }),
    keepPreviousData: true,
  });
  const isOnline = useOnline();
  if (!data) return <p className="hint">{error?.message ?? "Loading…"}</p>;
  const messages = [...data];
  return (
    <>
      {from !== undefined ? (
        <Page {...props} to={from - 1} />
      ) : messages.length >= PAGE_SIZE ? (
        <button className="hint" disabled={!isOnline} onClick={() => setFrom(messages[0][1].at)}>Load older messages</button>
      ) : (
        <p className="hint">This is the beginning of the room.</p>
      )}
      {messages.map(([key, message], index) => {
        const before = messages[index - 1];
        const continues = before && authorOf(before[0]) === authorOf(key) && message.at - before[1].at < GROUP_MS;
        // The compiler checks writes to a key of this type, but not to a plain string.
        const id: MessageKey = `messages/${props.room}/${authorOf(key)}/${idOf(key)}`;
        return <Row key={key} {...{ id, message, continues }} isPending={pending.has(key)} isModerator={props.isModerator} />;
      })}
    </>
  );
}

function timeOf(at: number) {
  const isToday = new Date(at).toDateString() === new Date().toDateString();
  return new Date(at).toLocaleString([], { timeStyle: "short", dateStyle: isToday ? undefined : "medium" });
}

const withLinks = (text: string) =>
  text.split(/(https?:\/\/\S*[\w/])/).map((part, index) => (index % 2 ? <a key={index} href={part} target="_blank" rel="noreferrer">{part}</a> : part));

type RowProps = { id: MessageKey; message: Message; continues: boolean; isPending: boolean; isModerator: boolean };

function Row({ id, message, continues, isPending, isModerator }: RowProps) {
  const [draft, setDraft] = useState<string>();
  const author = authorOf(id);
  const isMine = author === db.user;
  function onSave() {
    if (draft?.trim() && draft !== message.text) db.merge(id, { text: draft.trim(), edited: true });
    setDraft(undefined);
  }
  const onDelete = () => confirm("Delete this message?") && db.remove(id);
  return (
    // The row takes the focus, so that a tap shows its buttons.
    <article className={continues ? "continues" : ""} tabIndex={-1}>
      {!continues && <Avatar user={author} />}
      {!continues && <div className="byline"><b><Name user={author} /></b> <small>{timeOf(message.at)}</small></div>}
      {draft === undefined ? (
        <div className="body">
          {message.file && <Picture message={id} />}
          <span className="text">{withLinks(message.text)}</span>
          {message.edited && <small> (edited)</small>}
          {isPending && <small> Sending…</small>}
        </div>
      ) : (
        <div className="body box">
          <TextBox label="Edited message" text={draft} onText={setDraft} onEnter={onSave} onEscape={() => setDraft(undefined)} autoFocus />
          <IconButton icon="close" label="Cancel" onClick={() => setDraft(undefined)} />
          <IconButton icon="check" label="Save" className="icon primary" onClick={onSave} />
        </div>
      )}
      {draft === undefined && (isMine || isModerator) && (
        <div className="actions">
          {isMine && <IconButton icon="edit" label="Edit" onClick={() => setDraft(message.text)} />}
          <IconButton icon="trash" label="Delete" onClick={onDelete} />
        </div>
      )}
    </article>
  );
}
