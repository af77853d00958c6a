import type { Accounts } from "nuntwist/accounts";
import { useAccount, useStatus, useUser, useWatch } from "nuntwist/react";
import { type SyntheticEvent, useEffect, useState } from "react";
import type { Schema } from "../schema";
import { accounts, db, deleteAccount, getToken } from "./db";
import { hasDrafts, replaceDrafts } from "./drafts";
import { Card, explain, TextForm, useBrowser, useOnline } from "./parts";
import { Room } from "./Room";
import { Sidebar } from "./Sidebar";

export const App = () => (
  <>
    <Status />
    <View />
  </>
);

function View() {
  const { user } = useUser(db);
  const profile = useWatch(db, user ? `users/${user}` : null);
  if (profile.data) return <Chat name={profile.data.name} />;
  // Anyone may read a name, except a user whom `delete_account` has banned.
  if (profile.error?.kind === "forbidden") return <Deleted />;
  if (!user || profile.loading) return <main className="centre"><p className="hint">Loading…</p></main>;
  return <Welcome />;
}

function Chat({ name }: { name: string }) {
  const { room, code, panel, view } = Object.fromEntries(new URLSearchParams(useBrowser("hashchange", () => location.hash.slice(1))));
  return (
    <div className={room || view ? "app open" : "app"}>
      <Sidebar current={room} />
      {room ? (
        <Room key={room} room={room} code={code} panel={panel} />
      ) : view === "account" ? (
        <Account name={name} />
      ) : (
        <Card title={`Hello, ${name}`}>
          <p>Choose a room, create one, or open the link of an invitation.</p>
        </Card>
      )}
    </div>
  );
}

const setName = (name: string) => db.set(`users/${db.user}`, { name });

function Welcome() {
  // The gallery of the examples suggests a name.
  const suggested = new URLSearchParams(location.search).get("name") ?? "";
  return (
    <Card title="Welcome to the team chat">
      {!getToken && <p>You need no password: this browser is your account.</p>}
      <TextForm label="Your name" draft="users/" maxLength={30} initial={suggested} onText={setName}>
        <button className="primary">Continue</button>
      </TextForm>
      {accounts && <AccountLinks accounts={accounts} />}
    </Card>
  );
}

/** An existing account is another user, who does not get the guest's drafts. */
function onSignIn(event: SyntheticEvent) {
  if (!hasDrafts()) return;
  if (!confirm("Your text is not saved yet, and does not move to an existing account. Sign in anyway?")) event.preventDefault();
}

/** Signing out erases what the browser has stored, including drafts and pending writes. */
function onSignOut(event: SyntheticEvent) {
  if (!db.pending && !hasDrafts()) return;
  if (!confirm("Some of your text is not sent yet. Sign out and discard it?")) event.preventDefault();
}

function AccountLinks({ accounts }: { accounts: Accounts<Schema> }) {
  const { status, email } = useAccount(accounts);
  if (status === "loading") return null;
  if (status === "signed-in") {
    return <p>Signed in as {email}. <a href="/accounts/sessions/">Your devices</a> · <a href="/accounts/logout/" onClick={onSignOut}>Sign out</a></p>;
  }
  const query = new URLSearchParams({ next: location.pathname + location.hash });
  return (
    <p>
      You are a guest. <a href={`/accounts/login/?${query}`} onClick={onSignIn}>Sign in</a> to use the chat on every device.
      A new account keeps your rooms, but they do not move to an existing one.
    </p>
  );
}

function DeleteButton() {
  const isOnline = useOnline();
  const [isDeleting, setIsDeleting] = useState(false);
  async function onDelete() {
    if (!confirm("Delete your account and all your messages? This cannot be undone.")) return;
    setIsDeleting(true);
    await deleteAccount().finally(() => setIsDeleting(false));
    replaceDrafts({});
    location.hash = "";
  }
  return <button className="danger" disabled={!isOnline || isDeleting} onClick={onDelete}>{isDeleting ? "Deleting…" : "Delete my account"}</button>;
}

/** The view of a user whose deletion was interrupted, or was made on another device. */
const Deleted = () => (
  <Card title="Your data is deleted">
    <p>If you have deleted your account on another device, reload this page. If the deletion was interrupted, finish it here.</p>
    <DeleteButton />
  </Card>
);

function Account({ name }: { name: string }) {
  return (
    <Card title="Your account">
      <TextForm label="Your name" draft="users/" maxLength={30} initial={name} onText={setName}>
        <button className="primary">Rename</button>
      </TextForm>
      {accounts && <AccountLinks accounts={accounts} />}
      <p>Deleting your account removes your name, your messages and your images from all rooms. Text in shared notes stays.</p>
      <DeleteButton />
      <a href="#">Back to your rooms</a>
    </Card>
  );
}

/** Show the state of the connection, and each write that has failed. */
function Status() {
  const status = useStatus(db);
  const [error, setError] = useState<Error>();
  useEffect(() => {
    db.onerror = setError; // This reports failed writes from before a reload.
    onunhandledrejection = (event) => setError(event.reason);
  }, []);
  return (
    <>
      {status === "offline" && <p role="status">You are offline. Messages will be sent later.</p>}
      {status === "refused" && <p role="status">The node has refused the login. Does it have the database “chat”?</p>}
      {error && (
        <p role="alert" className="row">
          {explain(error)}
          <button onClick={() => setError(undefined)}>Dismiss</button>
        </p>
      )}
    </>
  );
}
