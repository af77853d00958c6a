import { useCall } from "nuntwist/react";
import { createRoom, db } from "./db";
import { useDrafts } from "./drafts";
import { Avatar, Icon, IconButton, link, Name, TextForm, Tile, Unsaved, useMe, useOnline } from "./parts";

export function Sidebar({ current }: { current?: string }) {
  const me = useMe();
  const { data: rooms, error } = useCall(db, "my_rooms");
  const drafts = Object.entries(useDrafts());
  const hasDraft = (room: string) => drafts.some(([name, text]) => text && name.startsWith(`messages/${room}/`));
  const isOfFormerRoom = (name: string) => name.startsWith("messages/") && !rooms?.some(({ room }) => room === name.split("/")[1]);
  const onCreate = (name: string) => createRoom(name).then((room) => { location.hash = link({ room }); });
  return (
    <nav>
      <header>
        <span className="logo"><Icon name="chat" /></span>
        <h1>Team chat</h1>
      </header>
      <TextForm label="New room" draft="rooms/" maxLength={40} disabled={!useOnline()} onText={onCreate}>
        <IconButton icon="plus" label="Create the room" />
      </TextForm>
      <div className="rooms">
        {error && <p className="hint">Your rooms cannot be loaded at the moment.</p>}
        {rooms?.map(({ room, name, preview, unread, has_more }) => (
          <a key={room} className="entry" href={link({ room })} aria-current={room === current}>
            <Tile id={room} name={name} kind="room" />
            <span className="grow"><b>{name}</b><small>{room !== current && hasDraft(room) ? "You have unsent text" : preview}</small></span>
            {unread > 0 && room !== current && <span className="badge" title="Unread messages">{unread}{has_more && "+"}</span>}
          </a>
        ))}
        {rooms && <Unsaved includes={isOfFormerRoom} />}
      </div>
      <a className="entry" href={link({ view: "account" })}>
        <Avatar user={me} />
        <span className="grow"><b><Name user={me} /></b><small>Your account</small></span>
      </a>
    </nav>
  );
}
