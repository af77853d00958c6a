import { useProblem, useWatch } from "nuntwist/react";
import { type SyntheticEvent, useState } from "react";
import { db } from "./db";

export function App() {
  // A watch renders the component again after each change by any visitor.
  const notes = useWatch(db, "notes/*", { order_by: "at", reverse: true, limit: 20 });
  const die = useWatch(db, "die");
  const [text, setText] = useState("");
  const [failure, setFailure] = useState<Error>();

  // The page writes a note itself, and rules.toml checks it.
  function addNote(event: SyntheticEvent) {
    event.preventDefault();
    setFailure(undefined);
    db.add("notes/", { text }).catch(setFailure);
    setText("");
  }

  // The node rolls the die, in functions.py.
  function roll() {
    setFailure(undefined);
    db.call("roll", { sides: 6 }).catch(setFailure);
  }

  return (
    <main>
      <h1>My application</h1>
      <ConnectionProblem />
      <p>
        Open this page in a second window: both show the same die and notes. Then edit{" "}
        <code>src/App.tsx</code>, <code>rules.toml</code> or <code>functions.py</code>.
      </p>
      <div className="row">
        <output id="die" aria-label="The die">
          {die.data ?? "?"}
        </output>
        <button onClick={roll}>Roll the die</button>
      </div>
      <form onSubmit={addNote}>
        <input
          aria-label="A new note"
          placeholder="A new note"
          maxLength={280}
          required
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
        <button>Add</button>
      </form>
      <p id="problem" role="alert">
        {(failure ?? notes.error ?? die.error)?.message}
      </p>
      <ul>
        {[...(notes.data ?? [])].map(([key, note]) => (
          <li key={key}>{note.text}</li>
        ))}
      </ul>
    </main>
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
