import { useWatch } from "nuntwist/react";
import { authorOf, createRoom, db, idOf } from "./db";
import { PAGE_SIZE, useLatest } from "./Messages";
import { Avatar, Icon, IconButton, link, Name, TextForm, Tile, useIsMember, useMe, useOnline } from "./parts";

export function Sidebar({ current }: { current?: string }) {
  const me = useMe();
  const joined = useWatch(db, `joined/${db.user}/*`).data ?? [];
  const onCreate = (name: string) => void createRoom(name).then((room) => { location.hash = link({ room }); });
  return (
    <nav>
      <header>
        <span className="logo"><Icon name="chat" /></span>
        <h1>Team chat</h1>
      </header>
      <TextForm label="New room" maxLength={40} disabled={!useOnline()} onText={onCreate}>
        <IconButton icon="plus" label="Create the room" />
      </TextForm>
      <div className="rooms">
        {[...joined].map(([key, { seen }]) => (
          <RoomLink key={key} room={idOf(key)} seen={seen} isCurrent={idOf(key) === current} />
        ))}
      </div>
      <a className="entry" href={link({ view: "account" })}>
        <Avatar user={me} />
        <span className="grow"><b><Name user={me} /></b><small>Your account</small></span>
      </a>
    </nav>
  );
}

function RoomLink({ room, seen, isCurrent }: { room: string; seen: number; isCurrent: boolean }) {
  const isMember = useIsMember(room);
  const name = useWatch(db, isMember ? `rooms/${room}` : null).data?.name;
  // This watch also keeps the room's latest messages in the cache, for reading offline.
  const messages = [...(useLatest(isMember ? room : null).data ?? [])];
  const unread = messages.filter(([key, { at }]) => at > seen && authorOf(key) !== db.user).length;
  const last = messages.at(-1);
  return name && (
    <a className="entry" href={link({ room })} aria-current={isCurrent}>
      <Tile id={room} name={name} kind="room" />
      <span className="grow">
        <b>{name}</b>
        <small>{last ? <><Name user={authorOf(last[0])} />: {last[1].text || "Image"}</> : "No messages yet"}</small>
      </span>
      {unread > 0 && <span className="badge" title="Unread messages">{unread}{unread === PAGE_SIZE && "+"}</span>}
    </a>
  );
}
