import { useAccount, useStatus, useUser, useWatch } from "nuntwist/react";
import { type SyntheticEvent, useEffect } from "react";
import { accounts, db } from "./db";
import { ConnectionProblem, Failure, List, Note, useFailure, useLimit } from "./parts";
import { hasUnsentText, TextForm } from "./TextForm";

export function App() {
  // While the status is "loading", the page does not know yet who the user is.
  const { status: accountStatus, email, passwords } = useAccount(accounts);
  const { user } = useUser(db);
  const status = useStatus(db);
  const shared = useWatch(db, user ? `shared/${user}/*` : null);
  const invited = useWatch(db, user ? `invitations/${user}/*` : null);
  const [failure, showOutcome] = useFailure();
  // An account that is deleted on another device is banned, and keeps its token for some minutes.
  // Only a ban keeps users from listing their own invitations.
  const isDeleted = accountStatus === "signed-in" && invited.error?.kind === "forbidden";
  const isSignedIn = accountStatus === "signed-in" && !isDeleted;

  // Look for new invitations whenever the page connects.
  useEffect(() => {
    if (status === "online") db.call("accept_invitations").catch(console.warn);
  }, [status, user]);

  // An existing account is another user, who does not get the guest's drafts.
  function onSignIn(event: SyntheticEvent) {
    if (!hasUnsentText()) return;
    if (!confirm("Your text is not saved yet, and does not move to an existing account. Sign in anyway?")) event.preventDefault();
  }

  // Signing out erases what the browser has stored, including drafts and pending writes.
  function onSignOut(event: SyntheticEvent) {
    if (!db.pending && !hasUnsentText()) return;
    if (!confirm("Some of your changes are not saved yet. Sign out and discard them?")) event.preventDefault();
  }

  function withdraw(to: string) {
    if (confirm(`Stop sharing with ${to}?`)) showOutcome(db.call("withdraw", { email: to }));
  }

  function deleteAccount() {
    if (confirm("Delete your account and all your notes?")) showOutcome(accounts.delete());
  }

  return (
    <main>
      <h1>Notes</h1>
      <ConnectionProblem />
      {isSignedIn && (
        <p>
          Signed in as <b>{email}</b>. {passwords && <><a href="/accounts/password/">Password</a> · </>}
          <a href="/accounts/sessions/">Devices</a> · <a href="/accounts/logout/" onClick={onSignOut}>Sign out</a>
        </p>
      )}
      {isDeleted && (
        <p>
          This account has been deleted or blocked. <a href="/accounts/logout/">Continue as a guest</a>
        </p>
      )}
      {accountStatus === "guest" && (
        <p>
          You are a guest. <a href="/accounts/login/" onClick={onSignIn}>Sign in</a> to share notes and have them on
          every device. A new account keeps the notes below, but they do not move to an existing one.
        </p>
      )}
      <section hidden={isDeleted}>
        <TextForm
          label="A new note"
          button="Add"
          send={(text) => db.add(`notes/${db.user}/`, text)}
          textOf={({ params }) => params.key?.startsWith(`notes/${db.user}/`) && params.value}
          showOutcome={showOutcome}
        />
      </section>
      <Failure error={failure} />
      {user && <Notes key={user} owner={user} onDelete={(key) => showOutcome(db.remove(key))} />}
      {[...(shared.data ?? [])].map(([key, invitation]) => (
        <section key={key}>
          <h2>From {invitation.from}</h2>
          <Notes owner={invitation.owner} />
        </section>
      ))}
      <section hidden={!isSignedIn}>
        <h2>Share your notes</h2>
        <p>Whoever signs in with an invited address can read them. Send that person the link to this page.</p>
        <TextForm
          label="An address"
          button="Invite"
          type="email"
          send={(to) => db.call("invite", { email: to })}
          textOf={({ params }) => params.name === "invite" && params.args.email}
          showOutcome={showOutcome}
        />
        <ul>
          {[...(invited.data ?? [])].map(([key, { to }]) => (
            <li key={key}>
              {to} <button className="quiet" onClick={() => withdraw(to)}>Withdraw</button>
            </li>
          ))}
        </ul>
      </section>
      {/* A deletion that was interrupted can be repeated. */}
      <button className="quiet" hidden={accountStatus !== "signed-in"} onClick={deleteAccount}>Delete my account</button>
    </main>
  );
}

function Notes({ owner, onDelete }: { owner: string; onDelete?: (key: string) => void }) {
  const list = useLimit();
  const notes = useWatch(db, `notes/${owner}/*`, { reverse: true, limit: list.limit, keepPreviousData: true });
  return (
    <List {...list} result={notes}>
      {[...(notes.data ?? [])].map(([key, text]) => (
        <Note key={key} text={text} onDelete={onDelete && (() => onDelete(key))} />
      ))}
    </List>
  );
}
