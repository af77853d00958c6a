import { connect } from "/nuntwist.js";

const db = connect({ database: "app" });
const form = document.querySelector("form");
const problem = document.querySelector("#problem");

// Why the page is not online. The client keeps trying, and clears the problem when it has connected.
const PROBLEMS = {
  unreachable: "The server cannot be reached. Trying again…",
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
  unavailable: "The database is not available. Waiting for it…",
  no_token: "The sign-in service is not available. Trying again…",
  login_refused: "The server does not accept your login at the moment.",
};
db.onproblem = () => {
  document.querySelector("#connection").textContent = PROBLEMS[db.problem] ?? "";
};

// A watch calls its function now, and again after each change by any visitor.
db.watch("notes/*", { order_by: "at", reverse: true, limit: 20 }, (notes) => {
  const items = [...notes.values()].map((note) => {
    const item = document.createElement("li");
    item.textContent = note.text;
    return item;
  });
  document.querySelector("#notes").replaceChildren(...items);
});

db.watch("die", (number) => {
  document.querySelector("#die").textContent = number ?? "?";
});

// The page writes a note itself, and rules.toml checks it.
form.addEventListener("submit", (event) => {
  event.preventDefault();
  showFailure(db.add("notes/", { text: form.elements.note.value }));
  form.reset();
});

// The node rolls the die, in functions.py.
document.querySelector("#roll").addEventListener("click", () => {
  showFailure(db.call("roll", { sides: 6 }));
});

function showFailure(request) {
  problem.textContent = "";
  request.catch((error) => {
    problem.textContent = error.message;
  });
}
