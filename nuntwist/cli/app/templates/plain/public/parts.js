// The parts of the page that do not depend on its data: messages, elements and a list.

// Why the page is not online. The client keeps trying, and clears the problem when it has connected.
const PROBLEMS = {
  unreachable: "The server cannot be reached. Trying again…",
  busy: "The server is full at the moment. Trying again…",
  rate_limited: "Too many visitors have come from your network. Trying again…",
  unavailable: "The database is not available. Waiting for it…",
  no_token: "The sign-in service is not available. Trying again…",
  login_refused: "The server does not accept your login at the moment.",
};
// On a weak signal, the first attempt to connect hangs, and the lists stay empty meanwhile.
const SLOW = "Connecting… What you add now is sent as soon as the server responds.";
const SLOW_MS = 2000;

// Why a request has failed. The message of such an error is written for you, not for your users.
const FAILURES = {
  invalid: "That was not saved, because it is too long or not valid.",
  too_large: "That was not saved, because it is too long or there is no room for it.",
  forbidden: "You are not allowed to do that.",
  unauthorized: "That was not saved, because you are no longer signed in.",
  rate_limited: "That was too fast. Please try again in a moment.",
  outcome_unknown: "That may not have been saved. Please check before you try again.",
};

export const find = (selector) => document.querySelector(selector);

export function showConnection(db) {
  function show() {
    find("#connection").textContent = PROBLEMS[db.problem] ?? (db.status === "connecting" ? SLOW : "");
  }
  db.on("problem", show);
  db.on("status", show);
  setTimeout(show, SLOW_MS);
}

function explain({ name, kind, message, data }) {
  if (name === "Error") return message; // The accounts server writes its messages for users.
  // These two are your own words: the `message` of a requirement, and that of `Refused(reason)`.
  if (kind === "forbidden" && data.reason) return data.reason;
  if (kind === "invalid" && !data.template) return message;
  return FAILURES[kind] ?? "That did not work. Please try again.";
}

export function showFailure(error) {
  console.warn(error);
  // A write that stays stored has not failed. It is sent when its user is back.
  if (!error.data?.stored) find("#problem").textContent = explain(error);
}

export function showOutcome(request) {
  find("#problem").textContent = "";
  request.catch(showFailure);
}

/** Create an element. A child that is a string becomes text, never markup. */
export function element(name, properties, ...children) {
  const created = Object.assign(document.createElement(name), properties);
  created.append(...children);
  return created;
}

export const button = (label, onclick) => element("button", { className: "quiet", onclick }, label);

/** Create the item of a note. With `remove`, it has a button that deletes the note. */
export function noteItem(text, remove) {
  if (!remove) return element("li", {}, text);
  const onclick = () => confirm(`Delete “${text}”?`) && showOutcome(remove());
  return element("li", {}, text, element("button", { className: "delete", ariaLabel: "Delete", onclick }));
}

/** Show the first keys of a query in a list, with a button for more. Returns a function that stops it. */
export function watchList(db, pattern, query, list, itemOf) {
  let shown = 20;
  let size = 0;
  let isConfirmed = false;
  let stopWatch = watch();
  const stopPending = db.on("pending", showButton);
  const more = button("Show older notes", () => {
    shown += 100;
    stopWatch();
    stopWatch = watch();
  });
  more.hidden = true;
  list.after(more);

  function watch() {
    // One extra key tells whether there are more. A live query has at most 1,000 keys.
    const limit = Math.min(shown + 1, 1000);
    isConfirmed = false;
    return db.watch(pattern, { ...query, limit }, show, clear);
  }

  function show(result, _changed, _prefixes, { fromCache }) {
    list.replaceChildren(...[...result].slice(0, shown).map(itemOf));
    size = result.size;
    isConfirmed = !fromCache;
    showButton();
  }

  // A watch that is refused at its start has no result to empty, but the list has the previous one.
  function clear(error) {
    console.warn(error);
    list.replaceChildren();
    size = 0;
    more.hidden = true;
  }

  // Only the node can tell that the list is complete.
  function showButton() {
    if (size > shown) more.hidden = false;
    else if (isConfirmed && !db.pending) more.hidden = true;
  }

  return () => {
    stopWatch();
    stopPending();
    list.replaceChildren();
    more.remove();
  };
}
