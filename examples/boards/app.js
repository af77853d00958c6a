import { connect } from "/nuntwist.js";
import { rememberName } from "../name.js";

const db = connect({ database: "boards" });
const $ = (selector) => document.querySelector(selector);

// The URL fragment holds the board and the invitation code. Browsers never send it to a server.
const { by, board, code } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
const place = `${by}/${board}`;
const link = (fields) => new URL(`./#${new URLSearchParams(fields)}`, location).href;
onhashchange = () => location.reload();

db.onstatus = (status) => {
  $("[role=status]").textContent = {
    online: "Only the owner of a board and its members can see it.",
    offline: "Offline: your changes are sent later.",
    refused: "Make the database first, as examples/README.md says.",
  }[status] ?? "Connecting…";
};

let alertTimer;
function report(error) {
  $("[role=alert]").textContent = error.message;
  clearTimeout(alertTimer);
  alertTimer = setTimeout(() => ($("[role=alert]").textContent = ""), 6000);
}

/** Make an element. A child that is a string becomes text, never markup. */
function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

function dangerButton(label, write) {
  const onclick = () => write().catch(report);
  return element("button", { className: "plain danger", onclick }, label);
}

/** Show one of the four views; `submit` gets the text of its form. */
function showView(id, submit) {
  for (const view of document.querySelectorAll("main")) view.hidden = view.id !== id;
  $("#back").hidden = id === "home";
  if (!submit) return;
  $(`#${id} form`).onsubmit = (event) => {
    event.preventDefault();
    const field = event.target.text;
    const text = field.value.trim();
    field.value = "";
    if (!text) return;
    submit(text).catch((error) => {
      field.value ||= text;
      report(error);
    });
  };
}

/** Return 128 random bits as text. The keys of `db.add` begin with the time, so they are weaker. */
function randomCode() {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

function showHome() {
  showView("home", async (title) => {
    const key = await db.add(`boards/${db.user}/`, title);
    location.href = link({ by: db.user, board: key.split("/").at(-1) });
  });
  const showIn = (list) => (titles) => list.replaceChildren(...[...titles].map(([key, title]) => {
    const [by, board] = key.split("/").slice(-2);
    const item = element("li", { className: "card" });
    item.append(element("a", { href: link({ by, board }) }, title));
    return item;
  }));
  db.watch(`boards/${db.user}/*`, showIn($("#own")), report);
  db.watch(`joined/${db.user}/*`, showIn($("#joined")), report);
}

/** Called as soon as the user is removed from the board, because the node then ends the watches. */
function showClosed(error) {
  if (error.kind !== "forbidden") return report(error);
  $("h1").textContent = "Private boards";
  $("#cards").replaceChildren();
  showView("closed");
  db.remove(`joined/${db.user}/${place}`).catch(report);
}

function showInvitation() {
  rememberName($("#join input"));
  showView("join", async (name) => {
    try {
      await db.set(`members/${place}/${db.user}/${code}`, name);
    } catch (error) {
      return showClosed(error);
    }
    await db.set(`joined/${db.user}/${place}`, await db.get(`boards/${place}`));
    showBoard();
  });
}

function showBoard() {
  history.replaceState(null, "", link({ by, board }));
  showView("board", (text) => db.add(`cards/${place}/`, { text }));
  db.watch(`boards/${place}`, (title) => ($("h1").textContent = title ?? "No such board"), () => {});
  const newest = { order_by: "at", reverse: true, limit: 200 };
  db.watch(`cards/${place}/*`, newest, (cards) => {
    $("#cards").replaceChildren(...[...cards].map(([key, { text, author, at }]) => {
      const day = new Date(at).toLocaleDateString([], { month: "short", day: "numeric" });
      const about = author === db.user ? `${day} · yours` : day;
      const foot = element("div", { className: "row" });
      foot.append(element("span", { className: "quiet grow" }, about));
      if ([author, by].includes(db.user)) foot.append(dangerButton("Delete", () => db.remove(key)));
      return element("li", { className: "card" }, element("p", { className: "text" }, text), foot);
    }));
  }, showClosed);
  if (by === db.user) showSharing();
}

function showSharing() {
  $("#board").className = "columns";
  $("aside").hidden = false;
  $("#invite").onclick = () => db.set(`invites/${place}/${randomCode()}`, true).catch(report);
  db.watch(`invites/${place}/*`, (invites) => {
    $("#invites").replaceChildren(...[...invites.keys()].map((key) => {
      const value = link({ by, board, code: key.split("/").at(-1) });
      const field = element("input", { value, readOnly: true, ariaLabel: "Link of an invitation" });
      field.onfocus = () => field.select();
      const revoke = dangerButton("Revoke", () => db.remove(key));
      return element("li", { className: "row" }, field, revoke);
    }));
  }, report);
  db.watch(`members/${place}/*`, (memberships) => {
    // A user has one key for each invitation that it has accepted, so remove all of them. Remove
    // the invitations too, or the user could join again.
    const users = new Map();
    for (const [key, name] of memberships) {
      const [user, code] = key.split("/").slice(-2);
      const keys = [...(users.get(user)?.keys ?? []), key, `invites/${place}/${code}`];
      users.set(user, { name, keys });
    }
    $("#members").replaceChildren(...[...users.values()].map(({ name, keys }) => {
      const remove = () => db.transaction(keys.map((key) => ({ op: "remove", key })));
      const label = element("span", { className: "grow" }, name);
      return element("li", { className: "row" }, label, dangerButton("Remove", remove));
    }));
  }, report);
}

await db.ready;
if (!by || !board) showHome();
else if (code && by !== db.user && !(await db.count(`members/${place}/${db.user}/*`))) {
  showInvitation();
} else showBoard();
