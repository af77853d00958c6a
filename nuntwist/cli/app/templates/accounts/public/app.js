import { Accounts } from "/nuntwist-accounts.js";

const accounts = new Accounts({ database: "app" });
const { db } = accounts;
const find = (selector) => document.querySelector(selector);

accounts.subscribe((email) => {
  find("#email").textContent = email;
  find("#guest").hidden = Boolean(email);
  find("#account").hidden = !email;
  find("#delete").hidden = !email;
  find("#sharing").hidden = !email;
});

// The user changes when a guest signs in to an account that exists already.
let stopWatching = [];
db.onuser = (user) => {
  for (const stop of stopWatching) stop();
  if (!user) return;
  stopWatching = [
    watchNotes(user, find("#notes")),
    watchShared(user),
    db.watch(`invitations/${user}/*`, (invitations) => {
      find("#invited").replaceChildren(...[...invitations.values()].map(invitationItem));
    }),
  ];
};

// Why the page is not online. The client keeps trying, and clears the problem when it has connected.
const PROBLEMS = {
  unreachable: "The server cannot be reached. Trying again…",
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
  unavailable: "The database is not available. Waiting for it…",
  no_token: "The sign-in service is not available. Trying again…",
  login_refused: "The server does not accept your login at the moment.",
};
db.onproblem = (problem) => {
  find("#connection").textContent = PROBLEMS[problem] ?? "";
};

// Look for new invitations whenever the page connects.
db.onstatus = (status) => {
  if (status === "online") db.call("accept_invitations").catch(console.warn);
};

onSubmit("#add", (text) => db.ready.then(() => db.add(`notes/${db.user}/`, text)));
onSubmit("#invite", (email) => db.call("invite", { email }));
find("#delete").addEventListener("click", () => {
  if (confirm("Delete your account and all your notes?")) showFailure(accounts.delete());
});

function watchNotes(owner, list) {
  return db.watch(`notes/${owner}/*`, { reverse: true, limit: 20 }, (notes) => {
    list.replaceChildren(...[...notes.values()].map((text) => element("li", text)));
  });
}

function watchShared(user) {
  let stopNotes = [];
  const clear = () => {
    for (const stop of stopNotes) stop();
    find("#shared").replaceChildren();
  };
  const stopShared = db.watch(`shared/${user}/*`, (invitations) => {
    clear();
    stopNotes = [...invitations.values()].map((invitation) => {
      const list = element("ul");
      find("#shared").append(element("h2", `From ${invitation.from}`), list);
      return watchNotes(invitation.owner, list);
    });
  });
  return () => {
    stopShared();
    clear();
  };
}

function invitationItem({ to }) {
  const button = element("button", "Withdraw");
  button.className = "quiet";
  button.addEventListener("click", () => showFailure(db.call("withdraw", { email: to })));
  return element("li", to, " ", button);
}

function element(name, ...children) {
  const created = document.createElement(name);
  created.append(...children);
  return created;
}

function onSubmit(selector, send) {
  const form = find(selector);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    showFailure(send(form.elements.text.value));
    form.reset();
  });
}

function showFailure(request) {
  find("#problem").textContent = "";
  request.catch((error) => {
    find("#problem").textContent = error.message;
  });
}
