import { useUser, useWatch } from "nuntwist/react";
import { db } from "./db";
import { ConnectionProblem, Failure, List, Note, useFailure, useLimit } from "./parts";
import { TextForm } from "./TextForm";

export function App() {
  const { user } = useUser(db);
  const [failure, showOutcome] = useFailure();
  const list = useLimit();
  // A watch renders the component again after each change by any visitor.
  const notes = useWatch(db, "notes/*", { order_by: "at", reverse: true, limit: list.limit, keepPreviousData: true });
  const die = useWatch(db, "die");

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
        {/* The node rolls the die, in functions.py. */}
        <button onClick={() => showOutcome(db.call("roll", { sides: 6 }))}>Roll the die</button>
      </div>
      {/* The page writes a note itself, and rules.toml checks it. */}
      <TextForm
        label="A new note"
        button="Add"
        send={(text) => db.add("notes/", { text })}
        textOf={({ params }) => params.value?.text}
        showOutcome={showOutcome}
      />
      <Failure error={failure ?? notes.error ?? die.error} />
      <List {...list} result={notes}>
        {[...(notes.data ?? [])].map(([key, { text, author }]) => (
          <Note key={key} text={text} onDelete={author === user ? () => showOutcome(db.remove(key)) : undefined} />
        ))}
      </List>
    </main>
  );
}
