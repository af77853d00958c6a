import { useWatch } from "nuntwist/react";
import { useEffect, useState } from "react";
import { Composer } from "./Composer";
import { db, idsOf, join } from "./db";
import { Messages, useLatest } from "./Messages";
import { Note } from "./Note";
import { Card, IconLink, link, Tile, useBrowser, useIsMember, useMe, useOnline } from "./parts";
import { People } from "./People";

type Props = { room: string; code?: string; panel?: string };

export function Room({ room, code, panel }: Props) {
  const isMember = useIsMember(room);
  if (isMember === undefined) return <main />;
  return isMember ? <Conversation room={room} panel={panel} /> : <Invitation room={room} code={code} />;
}

function Invitation({ room, code }: Props) {
  const { data: name, loading } = useWatch(db, code ? `invites/${room}/${code}` : null);
  const isOnline = useOnline();
  const [isJoining, setIsJoining] = useState(false);
  async function onJoin() {
    if (!code) return;
    setIsJoining(true);
    await join(room, code).finally(() => setIsJoining(false));
    location.replace(link({ room }));
  }
  if (loading) return <main />;
  return (
    <Card title={name ? `You are invited to ${name}` : "This room is private"}>
      <p>{name ? "Its members will see your name." : "Ask one of its moderators for a new invitation."}</p>
      {name && <button className="primary" disabled={!isOnline || isJoining} onClick={onJoin}>Join the room</button>}
      <a href="#">Back to your rooms</a>
    </Card>
  );
}

function Conversation({ room, panel }: Props) {
  const me = useMe();
  const name = useWatch(db, `rooms/${room}`).data?.name ?? "";
  const members = idsOf(useWatch(db, `members/${room}/*`).data);
  const moderators = idsOf(useWatch(db, `moderators/${room}/*`).data);
  const toggle = (to: string) => ({ href: link(to === panel ? { room } : { room, panel: to }), "aria-current": to === panel });
  useMarkAsRead(room);
  return (
    <>
      <main className="conversation">
        <header>
          <IconLink icon="back" label="Back to your rooms" href="#" className="icon narrow" />
          <Tile id={room} name={name} kind="room" />
          <div className="grow">
            <h2>{name}</h2>
            {members.length > 0 && <small>{members.length} {members.length === 1 ? "member" : "members"}</small>}
          </div>
          <IconLink icon="note" label="Shared note" {...toggle("note")} />
          <IconLink icon="people" label="People" {...toggle("people")} />
        </header>
        <Messages room={room} isModerator={moderators.includes(me)} />
        <Composer room={room} />
      </main>
      {panel && (
        <aside>
          <header>
            <h2 className="grow">{panel === "note" ? "Shared note" : "People"}</h2>
            <IconLink icon="close" label="Close" href={link({ room })} />
          </header>
          {panel === "note" ? <Note room={room} /> : <People {...{ room, name, members, moderators }} />}
        </aside>
      )}
    </>
  );
}

/** While the tab is visible, store the time of the newest message. The badges count later ones. */
function useMarkAsRead(room: string) {
  const key: `joined/${string}/${string}` = `joined/${db.user}/${room}`;
  const seen = useWatch(db, `joined/${db.user}/*`).data?.get(key)?.seen;
  const { data, pending } = useLatest(room);
  // The time of a pending message is only a prediction.
  const newest = [...(data ?? [])].findLast(([key]) => !pending.has(key))?.[1].at ?? 0;
  const isVisible = useBrowser("visibilitychange", () => !document.hidden);
  useEffect(() => {
    if (isVisible && seen !== undefined && newest > seen) db.merge(key, { seen: newest }).catch(console.warn);
    // `seen` is not a dependency, so that a refused write is not repeated at once.
    // oxlint-disable-next-line react/exhaustive-deps
  }, [key, newest, isVisible, seen === undefined]);
}
