import { useWatch } from "nuntwist/react";
import { useState } from "react";
import { db, expel, idsOf, invite } from "./db";
import { Avatar, link, useMe, useName, useOnline } from "./parts";

type Props = { room: string; name: string; members: string[]; moderators: string[] };

export function People({ room, name, members, moderators }: Props) {
  const canManage = moderators.includes(useMe());
  const onLeave = () => confirm(`Leave ${name}? Your messages stay.`) && db.call("leave_room", { room }).then(() => { location.hash = ""; });
  return (
    <fieldset className="people" disabled={!useOnline()}>
      {canManage && <Invitations room={room} name={name} />}
      <h3>Members</h3>
      <ul>
        {[...new Set([...moderators, ...members])].map((user) => (
          <Person key={user} room={room} user={user} isModerator={moderators.includes(user)} canManage={canManage} />
        ))}
      </ul>
      <button className="danger" onClick={onLeave}>Leave the room</button>
    </fieldset>
  );
}

function Invitations({ room, name }: { room: string; name: string }) {
  const [code] = idsOf(useWatch(db, `invites/${room}/*`).data);
  const address = location.origin + location.pathname + link({ room, code });
  const [copied, setCopied] = useState("");
  const onCopy = () => navigator.clipboard.writeText(address).then(() => setCopied(address));
  return (
    <>
      <h3>Invitation</h3>
      <small>Anybody who has the link can join, for a week.</small>
      {code ? (
        <div className="row">
          <input aria-label="Link of the invitation" readOnly value={address} onFocus={(event) => event.target.select()} />
          {isSecureContext && <button className="plain" onClick={onCopy}>{copied === address ? "Copied" : "Copy"}</button>}
          <button className="plain danger" onClick={() => db.removeMatching(`invites/${room}/*`)}>Revoke</button>
        </div>
      ) : (
        <button className="primary" onClick={() => invite(room, name)}>Create a link</button>
      )}
    </>
  );
}

function Person({ room, user, isModerator, canManage }: { room: string; user: string; isModerator: boolean; canManage: boolean }) {
  const name = useName(user);
  const key: `moderators/${string}/${string}` = `moderators/${room}/${user}`;
  const onRemove = () => confirm(`Remove ${name}? This also revokes the invitation.`) && expel(room, user);
  return (
    <li className="row">
      <Avatar user={user} />
      <span className="grow"><b>{name}{user === db.user && " (you)"}</b><small>{isModerator ? "Moderator" : "Member"}</small></span>
      {canManage && user !== db.user && (
        <>
          <button className="plain" onClick={() => (isModerator ? db.remove(key) : db.set(key, true))}>{isModerator ? "Demote" : "Promote"}</button>
          <button className="plain danger" onClick={onRemove}>Remove</button>
        </>
      )}
    </li>
  );
}
