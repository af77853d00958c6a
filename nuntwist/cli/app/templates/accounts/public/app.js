import { hasUnsentText, textForm } from "./form.js";
import { button, element, find, noteItem, watchList } from "./parts.js";
import { showConnection, showFailure, showOutcome } from "./parts.js";
import { Accounts } from "/nuntwist-accounts.js";

const accounts = new Accounts({ database: "app" });
const { db } = accounts;
showConnection(db);
db.onerror = showFailure; // This gets the failures of writes from before a reload.

// An account that is deleted on another device is banned, and keeps its token for some minutes.
let isBanned = false;
accounts.subscribe(showAccount);

// While the status is "loading", the page does not know yet who the user is.
function showAccount() {
  const { status, email, passwords } = accounts.state;
  const isDeleted = status === "signed-in" && isBanned;
  find("#email").textContent = email;
  find("#password").hidden = !passwords;
  find("#guest").hidden = status !== "guest";
  find("#deleted").hidden = !isDeleted;
  find("#writing").hidden = isDeleted;
  for (const id of ["#account", "#sharing"]) find(id).hidden = status !== "signed-in" || isDeleted;
  find("#delete").hidden = status !== "signed-in"; // A deletion that was interrupted can be repeated.
}

function setBanned(isNowBanned) {
  isBanned = isNowBanned;
  showAccount();
}

// The user changes when a guest signs in to an account that exists already.
let stopWatching = [];
db.onuser = (user) => {
  for (const stop of stopWatching) stop();
  setBanned(false);
  stopWatching = user ? [watchNotes(user, find("#notes")), watchShared(user), watchInvitations(user)] : [];
};

// Look for new invitations whenever the page connects.
db.onstatus = (status) => {
  if (status === "online") db.call("accept_invitations").catch(console.warn);
};

textForm(db, find("#add"), {
  send: (text) => db.add(`notes/${db.user}/`, text),
  textOf: ({ params }) => params.key?.startsWith(`notes/${db.user}/`) && params.value,
});
textForm(db, find("#invite"), {
  send: (email) => db.call("invite", { email }),
  textOf: ({ params }) => params.name === "invite" && params.args.email,
});

// An existing account is another user, who does not get the guest's drafts.
find("#sign-in").addEventListener("click", (event) => {
  if (!hasUnsentText()) return;
  if (!confirm("Your text is not saved yet, and does not move to an existing account. Sign in anyway?")) event.preventDefault();
});
// Signing out erases what the browser has stored, including drafts and pending writes.
find("#sign-out").addEventListener("click", (event) => {
  if (!db.pending && !hasUnsentText()) return;
  if (!confirm("Some of your changes are not saved yet. Sign out and discard them?")) event.preventDefault();
});
find("#delete").addEventListener("click", () => {
  if (confirm("Delete your account and all your notes?")) showOutcome(accounts.delete());
});

function watchNotes(owner, list) {
  return watchList(db, `notes/${owner}/*`, { reverse: true }, list, ([key, text]) => {
    const isMine = owner === db.user;
    return noteItem(text, isMine && (() => db.remove(key)));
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
      find("#shared").append(element("h2", {}, `From ${invitation.from}`), list);
      return watchNotes(invitation.owner, list);
    });
  });
  return () => {
    stopShared();
    clear();
  };
}

function watchInvitations(user) {
  function show(invitations) {
    setBanned(false);
    find("#invited").replaceChildren(...[...invitations.values()].map(invitationItem));
  }
  // Only a ban keeps users from listing their own invitations.
  return db.watch(`invitations/${user}/*`, show, (error) => setBanned(error.kind === "forbidden"));
}

function invitationItem({ to }) {
  const withdraw = () => confirm(`Stop sharing with ${to}?`) && showOutcome(db.call("withdraw", { email: to }));
  return element("li", {}, to, " ", button("Withdraw", withdraw));
}
