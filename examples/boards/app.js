import { connect } from "/nuntwist.js";
import { rememberName } from "../pages/name.js";
import { giveBack, report, sendText } from "../pages/refusals.js";

const db = connect({ database: "boards" });
const $ = (selector) => document.querySelector(selector);

// The URL fragment holds the board and the invitation code. Browsers never send it to a server.
const { board, code } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
const link = (fields) => new URL(`./#${new URLSearchParams(fields)}`, location).href;
onhashchange = () => location.reload();

db.onstatus = (status) => {
  $("[role=status]").textContent = {
    online: "Only the owner of a board and its members can see it.",
    offline: "Offline: your changes are sent later.",
    refused: "Make the database first, as examples/README.md says.",
  }[status] ?? "Connecting…";
};

// This gets the failures of writes from before a reload.
db.onerror = (error, { params }) => {
  giveBack($("#board form").text, params.value?.text);
  report(error);
};

/** Create an element. A child that is a string becomes text, never markup. */
function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function button(label, write, className = "plain danger") {
  // The second click of a double click would hit the row that has moved up.
  const onclick = ({ detail }) => detail < 2 && write().catch(report);
  return element("button", { className, onclick }, label);
}

/** Show one of the four views; `submit` gets the text of its form. */
function showView(id, submit) {
  for (const view of document.querySelectorAll("main")) view.hidden = view.id !== id;
  $("#back").hidden = id === "home";
  if (!submit) return;
  $(`#${id} form`).onsubmit = (event) => {
    event.preventDefault();
    sendText(db, event.target.text, submit);
  };
}

/** Return 128 random bits as text. The keys of `db.add` begin with the time, so they are weaker. */
function randomCode() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

function showHome() {
  showView("home", async (title) => {
    const board = db.newKey("boards/").split("/")[1];
    await db.transaction([
      { op: "set", key: `boards/${board}`, value: { title, admin: db.user, closed: false } },
      { op: "set", key: `bookmarks/${db.user}/${board}`, value: title },
    ]);
    location.href = link({ board });
  });
  db.watch(`bookmarks/${db.user}/*`, (titles) => {
    $("#boards").replaceChildren(...[...titles].map(([key, title]) => {
      const href = link({ board: key.split("/").at(-1) });
      return element("li", { className: "card" }, element("a", { href }, title));
    }));
  }, report);
}

/** Called as soon as the user is removed from the board, because the node then ends the watches. */
function showRefusal(error) {
  if (error.kind === "forbidden") showClosed();
  else report(error);
}

function showClosed() {
  $("h1").textContent = "Private boards";
  $("#cards").replaceChildren();
  showView("closed");
  db.remove(`bookmarks/${db.user}/${board}`).catch(report);
}

/** Undo `showClosed` when access returns, as after a mistake in the rules is fixed. */
function reopenBoard(title) {
  $("h1").textContent = title;
  showView("board");
  db.set(`bookmarks/${db.user}/${board}`, title).catch(report);
}

function showInvitation() {
  rememberName($("#join input"));
  showView("join", async (name) => {
    try {
      await db.set(`members/${board}/${db.user}/${code}`, name);
    } catch (error) {
      return showRefusal(error);
    }
    await db.set(`bookmarks/${db.user}/${board}`, (await db.get(`boards/${board}`)).title);
    await showBoard();
  });
}

async function showBoard() {
  const stored = await db.get(`boards/${board}`);
  history.replaceState(null, "", link({ board }));
  // The owner's page may have been closed before it had removed everything.
  if (stored?.closed && stored.admin === db.user) return emptyBoard();
  if (!stored || stored.closed) return showClosed();
  showView("board", (text) => db.add(`cards/${board}/`, { text }));
  let isOwner = false;
  let cards = new Map();
  let stopSharing;
  const showCards = () => {
    $("#cards").replaceChildren(...[...cards].map(([key, card]) => cardItem(key, card, isOwner)));
  };
  db.watch(`boards/${board}`, (value) => {
    if (!value || value.closed) return;
    $("h1").textContent = value.title;
    if (isOwner === (value.admin === db.user)) return;
    isOwner = !isOwner;
    $("#board").className = isOwner ? "columns" : "";
    $("aside").hidden = !isOwner;
    if (isOwner) stopSharing = showSharing();
    else stopSharing();
    showCards();
  }, () => {});
  let isForbidden = false;
  db.watch(`cards/${board}/*`, { order_by: "at", reverse: true, limit: 200 }, (latest) => {
    if (isForbidden) reopenBoard(stored.title);
    isForbidden = false;
    cards = latest;
    showCards();
  }, (error) => {
    isForbidden = error.kind === "forbidden";
    showRefusal(error);
  });
}

function cardItem(key, { text, author, at }, isOwner) {
  const day = new Date(at).toLocaleDateString([], { month: "short", day: "numeric" });
  const about = author === db.user ? `${day} · yours` : day;
  const foot = element("div", { className: "row" });
  foot.append(element("span", { className: "quiet grow" }, about));
  if (isOwner || author === db.user) foot.append(button("Delete", () => db.remove(key)));
  return element("li", { className: "card" }, element("p", { className: "text" }, text), foot);
}

/** Show what only the owner sees. Return a function that stops its watches. */
function showSharing() {
  // After a transfer of the board, the node refuses these watches, which is expected.
  const ended = (error) => error.kind === "forbidden" || report(error);
  $("#invite").onclick = () => db.set(`invites/${board}/${randomCode()}`, true).catch(report);
  $("#close").onclick = () => {
    if (!confirm("Close this board for everybody, and remove its cards?")) return;
    db.merge(`boards/${board}`, { closed: true }).then(emptyBoard).catch(report);
  };
  const stops = [
    db.watch(`invites/${board}/*`, showInvites, ended),
    db.watch(`members/${board}/*`, showMembers, ended),
  ];
  return () => stops.forEach((stop) => stop());
}

function showInvites(invites) {
  $("#invites").replaceChildren(...[...invites.keys()].map((key) => {
    const value = link({ board, code: key.split("/").at(-1) });
    const field = element("input", { value, readOnly: true, ariaLabel: "Link of an invitation" });
    field.onfocus = () => field.select();
    return element("li", { className: "row" }, field, button("Revoke", () => db.remove(key)));
  }));
}

function showMembers(memberships) {
  // A user has one key for each invitation that it has accepted, so remove all of them. Remove
  // the invitations too, or the user could join again.
  const users = new Map();
  for (const [key, name] of memberships) {
    const [user, code] = key.split("/").slice(-2);
    const keys = [...(users.get(user)?.keys ?? []), key, `invites/${board}/${code}`];
    users.set(user, { name, keys });
  }
  const isMember = users.delete(db.user);
  $("#members").replaceChildren(...[...users].map(([user, { name, keys }]) => {
    const remove = () => db.transaction(keys.map((key) => ({ op: "remove", key })));
    const promote = button("Make owner", () => handOver(user, isMember), "plain");
    const label = element("span", { className: "grow" }, name);
    return element("li", { className: "row" }, label, promote, button("Remove", remove));
  }));
}

/** Transfer the board to a member. The former owner stays, as a member. */
function handOver(admin, isMember) {
  const join = { op: "set", key: `members/${board}/${db.user}/owner`, value: "Former owner" };
  const give = { op: "merge", key: `boards/${board}`, value: { admin } };
  return db.transaction(isMember ? [give] : [join, give]);
}

/** Remove the keys of a closed board. The rules let nobody add to it meanwhile. */
async function emptyBoard() {
  const parts = ["invites", "members", "cards"];
  await Promise.all(parts.map((part) => db.removeMatching(`${part}/${board}/*`)));
  showClosed();
}

await db.ready;
if (!board) showHome();
else {
  // Only the owner and the members may read a board. Others need the code of an invitation.
  await showBoard().catch((error) => {
    if (code && error.kind === "forbidden") showInvitation();
    else showRefusal(error);
  });
}
