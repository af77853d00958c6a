import { useAccount, useProblem, useStatus, useUser, useWatch } from "nuntwist/react";
import { useEffect, useState } from "react";
import { accounts, db } from "./db";

export function App() {
  const { status: accountStatus, email } = useAccount(accounts);
  const { user } = useUser(db);
  const status = useStatus(db);
  const shared = useWatch(db, user ? `shared/${user}/*` : null);
  const invited = useWatch(db, user ? `invitations/${user}/*` : null);
  const [failure, setFailure] = useState<Error>();

  // Look for new invitations whenever the page connects.
  useEffect(() => {
    if (status === "online") db.call("accept_invitations").catch(console.warn);
  }, [status, user]);

  function showFailure(request: Promise<unknown>) {
    setFailure(undefined);
    request.catch(setFailure);
  }

  function deleteAccount() {
    if (confirm("Delete your account and all your notes?")) showFailure(accounts.delete());
  }

  if (!user || accountStatus === "loading") {
    return (
      <main>
        <p>Connecting…</p>
        <ConnectionProblem />
      </main>
    );
  }
  return (
    <main>
      <h1>Notes</h1>
      <ConnectionProblem />
      {email ? (
        <p>
          Signed in as <b>{email}</b>. <a href="/accounts/logout/">Sign out</a>
        </p>
      ) : (
        <p>
          You are a guest. <a href="/accounts/login/">Sign in</a> to keep your notes and share them.
        </p>
      )}
      <Form label="A new note" button="Add" send={(text) => showFailure(db.add(`notes/${user}/`, text))} />
      <p id="problem" role="alert">
        {failure?.message}
      </p>
      <Notes owner={user} />
      {[...(shared.data ?? [])].map(([key, invitation]) => (
        <section key={key}>
          <h2>From {invitation.from}</h2>
          <Notes owner={invitation.owner} />
        </section>
      ))}
      <section hidden={!email}>
        <h2>Share your notes</h2>
        <p>Whoever signs in with an invited address can read them. Send that person the link to this page.</p>
        <Form label="An address" button="Invite" send={(to) => showFailure(db.call("invite", { email: to }))} />
        <ul>
          {[...(invited.data ?? [])].map(([key, { to }]) => (
            <li key={key}>
              {to}{" "}
              <button className="quiet" onClick={() => showFailure(db.call("withdraw", { email: to }))}>
                Withdraw
              </button>
            </li>
          ))}
        </ul>
      </section>
      <button className="quiet" hidden={!email} onClick={deleteAccount}>
        Delete my account
      </button>
    </main>
  );
}

function Notes({ owner }: { owner: string }) {
  const notes = useWatch(db, `notes/${owner}/*`, { reverse: true, limit: 20 });
  return (
    <ul>
      {[...(notes.data ?? [])].map(([key, text]) => (
        <li key={key}>{text}</li>
      ))}
    </ul>
  );
}

function Form({ label, button, send }: { label: string; button: string; send: (text: string) => void }) {
  return (
    <form action={(fields) => send(fields.get("text") as string)}>
      <input name="text" aria-label={label} placeholder={label} maxLength={280} autoComplete="off" required />
      <button>{button}</button>
    </form>
  );
}

// Why the page is not online. The client keeps trying, and clears the problem when it has connected.
const PROBLEMS = {
  unreachable: "The server cannot be reached. Trying again…",
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
  unavailable: "The database is not available. Waiting for it…",
  no_token: "The sign-in service is not available. Trying again…",
  login_refused: "The server does not accept your login at the moment.",
};

function ConnectionProblem() {
  const problem = useProblem(db);
  return (
    <div id="connection" role="status">
      {problem && PROBLEMS[problem]}
    </div>
  );
}
