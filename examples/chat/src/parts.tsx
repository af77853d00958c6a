// The hooks and the small components that several views use.
import type { NuntwistError } from "nuntwist";
import { useStatus, useUser, useWatch } from "nuntwist/react";
import { type ComponentProps, type ReactNode, type SyntheticEvent, useSyncExternalStore } from "react";
import { db } from "./db";
import { setDraft, swapDrafts, useDraft, useDrafts } from "./drafts";

/** Read a value of the browser, and render again after the event that changes it. */
export const useBrowser = <T,>(event: string, read: () => T) =>
  useSyncExternalStore((notify) => {
    addEventListener(event, notify);
    return () => removeEventListener(event, notify);
  }, read);

/** The address of a view. Its fields follow the #, so an invitation's code reaches no server's log. */
export const link = (fields: Record<string, string>) => `#${new URLSearchParams(fields)}`;

/** The id of the user. It is empty between two logins, when App shows no view. */
export const useMe = () => useUser(db).user ?? "";

export const useOnline = () => useStatus(db) === "online";

/** Whether the node has confirmed the membership; undefined while that is unknown. */
export function useIsMember(room: string) {
  const { data, loading, pending } = useWatch(db, `members/${room}/${db.user}`);
  return loading ? undefined : Boolean(data) && pending.size === 0;
}

export function useName(user: string) {
  const { data, loading } = useWatch(db, `users/${user}`);
  return data?.name ?? (loading ? "…" : "Unknown user");
}

export const Name = ({ user }: { user: string }) => useName(user);

const FAILURES: Record<string, string> = {
  invalid: "A change was not saved, because it is too long or not valid.",
  too_large: "A change was not saved, because it is too large or there is no room for it.",
  forbidden: "A change was not saved, because you are not allowed to make it.",
  unauthorized: "A change was not saved, because you are no longer signed in.",
  rate_limited: "That was too fast. Please try again in a moment.",
  outcome_unknown: "A change may not have been saved. Please check before you try again.",
};

/** Say why a request has failed. The node's own messages are written for developers. */
export function explain({ name, kind = "internal", message, data }: Partial<NuntwistError>) {
  if (name === "Error") return message; // The chat or the accounts server has written it for users.
  if (kind === "forbidden" && data.reason) return data.reason;
  return FAILURES[kind] ?? "That did not work. Please try again.";
}

export const hueOf = (id: string) => [...id].reduce((hue, letter) => (hue * 31 + letter.charCodeAt(0)) % 360, 0);

export const Tile = ({ id, name, kind }: { id: string; name: string; kind: "user" | "room" }) => (
  <span className={`tile ${kind}`} style={{ "--hue": hueOf(id) }} data-letter={[...name.trim()][0]} aria-hidden />
);

export const Avatar = ({ user }: { user: string }) => <Tile id={user} name={useName(user)} kind="user" />;

const ICONS = {
  chat: "M5 4h14a2 2 0 0 1 2 2v9a2 2 0 0 1-2 2h-8l-5 4v-4H5a2 2 0 0 1-2-2V6a2 2 0 0 1 2-2M8 9h8M8 12.5h5",
  back: "m15 5-7 7 7 7",
  close: "m6 6 12 12M18 6 6 18",
  plus: "M12 5v14M5 12h14",
  check: "m5 13 4 4L19 7",
  send: "M12 19V5m-6 6 6-6 6 6",
  edit: "m4 20 1-4L16 5l3 3L8 19zM14 7l3 3",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  note: "M6 3h8l5 5v13H6zM14 3v5h5M9.5 13h6M9.5 17h4",
  people: "M9 11a3.5 3.5 0 1 0 0-7 3.5 3.5 0 0 0 0 7M3 20a6 6 0 0 1 12 0M16 4.5a3.5 3.5 0 0 1 0 6M18 15a6 6 0 0 1 3 5",
  image: "M4 5h16v14H4zM4 16l5-5 4 4 2-2 5 5M15.5 9h.01",
};
type IconName = keyof typeof ICONS;

export const Icon = ({ name }: { name: IconName }) => (
  <svg viewBox="0 0 24 24" aria-hidden>
    <path d={ICONS[name]} />
  </svg>
);

export const IconButton = ({ icon, label, ...rest }: { icon: IconName; label: string } & ComponentProps<"button">) => (
  <button className="icon" title={label} aria-label={label} {...rest}>
    <Icon name={icon} />
  </button>
);

export const IconLink = ({ icon, label, ...rest }: { icon: IconName; label: string } & ComponentProps<"a">) => (
  <a className="icon" title={label} aria-label={label} {...rest}>
    <Icon name={icon} />
  </a>
);

type FormProps = { label: string; draft: string; initial?: string; onText: (text: string) => Promise<unknown> };

/** A form with one line of text, which is kept under the name `draft`. Its children are its buttons. */
export function TextForm({ label, draft, initial = "", onText: write, children, ...input }: FormProps & ComponentProps<"input">) {
  const { text = initial, onText, send, isWaiting } = useDraft(draft, write);
  function onSubmit(event: SyntheticEvent) {
    event.preventDefault();
    onText(text); // The user may have accepted the initial text.
    send();
  }
  return (
    <>
      <form className="row" onSubmit={onSubmit}>
        <input aria-label={label} placeholder={label} required pattern=".*\S.*" autoComplete="off"
          readOnly={isWaiting} value={text} onChange={(event) => onText(event.target.value)} {...input} />
        {children}
      </form>
      <Unsaved field={draft} includes={(name) => name.startsWith(`${draft}unsaved/`)} />
    </>
  );
}

/** Show the drafts that no field shows. With `field`, the user can move each into that field. */
export function Unsaved({ field, includes }: { field?: string; includes: (name: string) => boolean }) {
  const drafts = Object.entries(useDrafts()).filter(([name, text]) => text && includes(name));
  return drafts.map(([name, text]) => (
    <div key={name} className="unsaved row">
      <span className="text"><b className="danger">Not saved:</b> {text}</span>
      {field && <button className="plain" onClick={() => swapDrafts(name, field)}>Edit</button>}
      <button className="plain danger" onClick={() => confirm("Discard this text?") && setDraft(name, undefined)}>Discard</button>
    </div>
  ));
}

/** A view that consists of one card. */
export const Card = ({ title, children }: { title: string; children: ReactNode }) => (
  <main className="centre">
    <div className="card">
      <span className="logo"><Icon name="chat" /></span>
      <h2>{title}</h2>
      {children}
    </div>
  </main>
);
