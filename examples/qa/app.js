import { connect } from "/nuntwist.js";
import { rememberName } from "../pages/name.js";
import { giveBack, report, sendText } from "../pages/refusals.js";

const $ = (selector, inside = document) => inside.querySelector(selector);

let storage = {};
try {
  storage = sessionStorage;
} catch {
  // Some browsers block the storage of a third-party frame.
}

// The moderator's link has a token. Store it for this tab, and remove it from the address bar,
// which may be on a projector.
const linked = new URLSearchParams(location.hash.slice(1)).get("token");
if (linked) {
  storage.moderator = linked;
  history.replaceState(null, "", location.pathname);
}
onhashchange = () => location.reload();
$("#moderator button").onclick = () => {
  delete storage.moderator;
  location.reload();
};

// Without a token, the node makes this browser an anonymous user.
const db = connect({ database: "qa", token: storage.moderator });

const PROBLEMS = {
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
};
const hasLink = Boolean(storage.moderator);

function showStatus() {
  const { status, problem } = db;
  $("[role=status]").textContent = PROBLEMS[problem] ?? {
    online: "Vote for the questions that you want answered.",
    offline: "Offline: your changes are sent later.",
    refused: hasLink
      ? "This link is wrong or has expired. Reload the page to go on as a guest."
      : "Make the database first, as examples/README.md says.",
  }[status] ?? "Connecting…";
  if (status === "refused") delete storage.moderator;
}
db.onstatus = showStatus;
db.onproblem = showStatus;

$("#ask").onsubmit = (event) => {
  event.preventDefault();
  sendText(db, event.target.text, (text) => db.add("questions/", { text }));
};
// This gets the failures of writes from before a reload.
db.onerror = (error, { params }) => {
  giveBack($("#ask").text, params.value?.text);
  report(error);
};

await db.ready;
const isModerator = () => db.roles.includes("moderator");
$("#moderator").hidden = !isModerator();

/** Create the element of a question, and watch whether this user has voted for it. */
function newRow(key) {
  const item = $("template").content.firstElementChild.cloneNode(true);
  const [button, view, form] = item.children;
  const vote = `votes/${key.slice("questions/".length)}/${db.user}`;
  const unwatch = db.watch(vote, (voted) => button.setAttribute("aria-pressed", !!voted), report);
  button.onclick = () => {
    const hasVoted = button.getAttribute("aria-pressed") === "true";
    (hasVoted ? db.remove(vote) : db.set(vote, true)).catch(report);
  };

  const setEditing = (isEditing) => {
    view.hidden = isEditing;
    form.hidden = !isEditing;
  };
  $(".edit", item).onclick = () => {
    form.text.value = $(".text", item).textContent;
    setEditing(true);
    form.text.focus();
  };
  form.onreset = () => void setEditing(false);
  form.onsubmit = (event) => {
    event.preventDefault();
    db.merge(key, { text: form.text.value.trim() }).then(() => setEditing(false), report);
  };
  // The second click of a double click would hit the question that has moved up.
  $(".remove", item).onclick = ({ detail }) => detail < 2 && db.remove(key).catch(report);
  return { item, unwatch };
}

// Each question keeps its element across updates, so that a vote does not interrupt an edit.
const rows = new Map();
function showQuestions(questions) {
  for (const [key, { item, unwatch }] of rows) {
    if (questions.has(key)) continue;
    unwatch();
    item.remove();
    rows.delete(key);
  }
  [...questions].forEach(([key, { text, votes, author, at }], place) => {
    if (!rows.has(key)) rows.set(key, newRow(key));
    const { item } = rows.get(key);
    const isMine = author === db.user;
    const time = new Date(at).toLocaleTimeString([], { timeStyle: "short" });
    $(".text", item).textContent = text;
    $(".vote span", item).textContent = votes;
    $(".about", item).textContent = isMine ? `${time} · yours` : time;
    // Hiding the buttons is only cosmetic; the rules enforce who may edit and remove.
    const mayChange = isMine || isModerator();
    $(".edit", item).hidden = !mayChange;
    $(".remove", item).hidden = !mayChange;
    const there = $("#questions").children[place] ?? null;
    if (there === item) return;
    const focused = document.activeElement;
    $("#questions").insertBefore(item, there);
    if (item.contains(focused)) focused.focus({ preventScroll: true });
  });
}

let unwatchQuestions;
const orders = document.querySelectorAll("nav button");
for (const button of orders) {
  button.onclick = () => {
    for (const choice of orders) choice.setAttribute("aria-pressed", choice === button);
    unwatchQuestions?.();
    const query = { order_by: button.value, reverse: true, limit: 20 };
    unwatchQuestions = db.watch("questions/*", query, showQuestions, report);
  };
}
orders[0].click();
// Until the login, the roles are those of the last visit.
db.onuser = () => {
  $("#moderator").hidden = !isModerator();
  $("nav [aria-pressed=true]").click();
};
db.watch("questions/*", { count: true }, (count) => {
  $("#count").textContent = count === 1 ? "1 question" : `${count} questions`;
});

// Each user has one ephemeral key, which the node removes when the page that set it is closed.
rememberName($("#name"));
$("#name").onchange = () => {
  const name = $("#name").value.trim() || "Guest";
  db.set(`online/${db.user}`, name, { ephemeral: true }).catch(report);
};
$("#name").onchange();
db.watch("online/*", { count: true }, (count) => { $("#here").textContent = `Here now: ${count}`; });
db.watch("online/*", { limit: 30 }, (names) => {
  const chip = (textContent) => Object.assign(document.createElement("li"), { textContent });
  $("#people").replaceChildren(...[...names.values()].map(chip));
});
