import { connect } from "/nuntwist.js";
import { textForm } from "./form.js";
import { find, noteItem, showConnection, showFailure, showOutcome, watchList } from "./parts.js";

const db = connect({ database: "app" });
showConnection(db);
db.onerror = showFailure; // This gets the failures of writes from before a reload.

// A watch calls its function now, and again after each change by any visitor.
db.watch("die", (number) => {
  find("#die").textContent = number ?? "?";
});

watchList(db, "notes/*", { order_by: "at", reverse: true }, find("#notes"), ([key, note]) => {
  const isMine = note.author === db.user;
  return noteItem(note.text, isMine && (() => db.remove(key)));
});

// The page writes a note itself, and rules.toml checks it.
textForm(db, find("#add"), {
  send: (text) => db.add("notes/", { text }),
  textOf: ({ params }) => params.value?.text,
});

// The node rolls the die, in functions.py.
find("#roll").addEventListener("click", () => showOutcome(db.call("roll", { sides: 6 })));
