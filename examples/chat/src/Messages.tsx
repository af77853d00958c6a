import { usePages, useWatch } from "nuntwist/react";
import { useState } from "react";
import { TextBox } from "./Composer";
import { authorOf, db, idOf, type Message, type MessageKey } from "./db";
import { useDraft } from "./drafts";
import { Picture } from "./images";
import { withLinks } from "./links";
import { Avatar, IconButton, Name, Unsaved, useOnline } from "./parts";

const PAGE_SIZE = 30;
const GROUP_MS = 5 * 60 * 1000;
const NOT_LOADED = "Some messages cannot be loaded at the moment.";

type Props = { room: string; isModerator: boolean };

export const useLatest = (room: string) => useWatch(db, `messages/${room}/*`, { order_by: "at", last: PAGE_SIZE });

export const Messages = (props: Props) => (
  <div className="messages" role="log" aria-label="Messages" tabIndex={0}>
    <div><History {...props} /></div>
  </div>
);

const isBefore = (left: Message, right: Message) => left.at < right.at || (left.at === right.at && left.key < right.key);

/** A pending edit of a message, or its deletion if there is no `text`. */
type Change = { key: string; text?: string };
type TrackChange = (change: Change, write: Promise<unknown>) => Promise<unknown>;

/** The result of a query function does not show pending writes, so keep a list of them. */
function useChanges(): [Change[], TrackChange] {
  const [changes, setChanges] = useState<Change[]>([]);
  const track: TrackChange = (change, write) => {
    setChanges((all) => [...all, change]);
    return write.finally(() => setChanges((all) => all.filter((other) => other !== change)));
  };
  return [changes, track];
}

function withChanges(messages: Message[], changes: Change[]) {
  const lastChanges = new Map(changes.map((change) => [change.key, change]));
  return messages.flatMap((message) => {
    const change = lastChanges.get(message.key);
    if (!change) return message;
    return change.text === undefined ? [] : { ...message, text: change.text, edited: true };
  });
}

/**
 * The pages of `history` hold all loaded messages. The newest ones are taken from a live query
 * instead, because that also shows pending writes.
 */
function History(props: Props) {
  const { items, status, error, fromCache, loadMore } = usePages(db, "history", { room: props.room }, { size: PAGE_SIZE });
  const { data, pending } = useLatest(props.room);
  const [changes, track] = useChanges();
  const isOnline = useOnline();
  if (!data) return <p className="hint">{error ? NOT_LOADED : "Loading…"}</p>;
  const latest = Array.from(data, ([key, { text, at, edited, file }]) => ({ key, text, at, edited: !!edited, has_image: !!file }));
  // A cached page can be older than the cached live query, which would leave a gap between them.
  const older = fromCache || !latest.length ? [] : items.filter((item) => !data.has(item.key) && isBefore(item, latest[0]));
  const messages = [...withChanges(older, changes).reverse(), ...latest];
  const composer = `messages/${props.room}/`;
  const hasField = (name: string) => name === composer || messages.some(({ key }) => key === name);
  return (
    <>
      {error && <p className="hint">{NOT_LOADED}</p>}
      {status === "exhausted" ? (
        <p className="hint">This is the beginning of the room.</p>
      ) : (
        status !== "loading" && <button className="hint" disabled={!isOnline || status === "loadingMore"} onClick={loadMore}>Load older messages</button>
      )}
      {messages.map((message, index) => {
        const { key } = message;
        const before = messages[index - 1];
        const continues = before && authorOf(before.key) === authorOf(key) && message.at - before.at < GROUP_MS;
        // The compiler checks writes to a key of this type, but not to a plain string.
        const id: MessageKey = `messages/${props.room}/${authorOf(key)}/${idOf(key)}`;
        const isPending = pending.has(key) || changes.some((change) => change.key === key);
        return <Row key={key} {...{ id, message, continues, isPending, track }} isModerator={props.isModerator} />;
      })}
      <Unsaved field={composer} includes={(name) => name.startsWith(composer) && !hasField(name)} />
    </>
  );
}

function timeOf(at: number) {
  const isToday = new Date(at).toDateString() === new Date().toDateString();
  return new Date(at).toLocaleString([], { timeStyle: "short", dateStyle: isToday ? undefined : "medium" });
}

type RowProps = { id: MessageKey; message: Message; continues: boolean; isPending: boolean; isModerator: boolean; track: TrackChange };

function Row({ id, message, continues, isPending, isModerator, track }: RowProps) {
  const { text: draft, onText, send, isWaiting } = useDraft(id, (text) => track({ key: id, text }, db.merge(id, { text, edited: true })));
  // An edit that comes back after a refusal must not take the focus from the composer.
  const [takesFocus, setTakesFocus] = useState(false);
  const author = authorOf(id);
  const isMine = author === db.user;
  const isChanged = Boolean(draft?.trim()) && draft !== message.text;
  function onEdit() {
    setTakesFocus(true);
    onText(message.text);
  }
  function onSave() {
    setTakesFocus(false);
    if (isChanged) send();
    else onText(undefined);
  }
  function onCancel() {
    if (!isChanged || confirm("Discard your edit?")) onText(undefined);
  }
  const onDelete = () => confirm("Delete this message?") && track({ key: id }, db.remove(id));
  return (
    // The row takes the focus, so that a tap shows its buttons.
    <article className={continues ? "continues" : ""} tabIndex={-1}>
      {!continues && <Avatar user={author} />}
      {!continues && <div className="byline"><b><Name user={author} /></b> <small>{timeOf(message.at)}</small></div>}
      {draft === undefined ? (
        <div className="body">
          {message.has_image && <Picture message={id} />}
          <span className="text">{withLinks(message.text)}</span>
          {message.edited && <small> (edited)</small>}
          {isPending && <small> Sending…</small>}
        </div>
      ) : (
        <div className="body box">
          <TextBox label="Edited message" text={draft} onText={onText} onEnter={onSave} onEscape={onCancel} autoFocus={takesFocus} readOnly={isWaiting} />
          <IconButton icon="close" label="Cancel" onClick={onCancel} />
          <IconButton icon="check" label="Save" className="icon primary" onClick={onSave} />
        </div>
      )}
      {draft === undefined && (isMine || isModerator) && (
        <div className="actions">
          {isMine && <IconButton icon="edit" label="Edit" onClick={onEdit} />}
          <IconButton icon="trash" label="Delete" onClick={onDelete} />
        </div>
      )}
    </article>
  );
}
