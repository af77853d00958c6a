// A page that React's `Activity` hides while the user changes, for a test of test_package.py.

import { createCollection, useLiveQuery } from "@tanstack/react-db";
import { connect } from "nuntwist";
import { useAccount, useCall, useFileUrl, usePages, useProblem } from "nuntwist/react";
import { useStatus, useUser, useWatch } from "nuntwist/react";
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
import { Activity, startTransition, StrictMode } from "react";
import { flushSync } from "react-dom";
import { createRoot } from "react-dom/client";

/** After so long a render, React lets the browser draw before it runs the passive effects. */
const RENDER_MS = 20;

const url = new URLSearchParams(location.search).get("url");
const db = connect({ url, database: "app", token: "app-token" });
const visitor = connect({ url, database: "app" });
const closing = connect({ url, database: "app", token: "app-token" });
const accounts = { state: { email: "ann@example.com" }, subscribe: () => () => {} };
const troubled = { problem: "busy" };
const messages = createCollection(nuntwistCollectionOptions({ db, pattern: "messages/*" }));

const hooks = {
  useWatch: () => useWatch(db, "messages/private/1").data?.text,
  useCall: () => useCall(db, "echo", { value: "secret" }).data,
  usePages: () => usePages(visitor, "history", { room: "private" }).items[0]?.text,
  useFileUrl: () => useFileUrl(db, "receipts/1").data,
  usePreviousData: (key) => useWatch(db, key, { keepPreviousData: true }).data?.text,
  useUser: () => useUser(visitor).user,
  useStatus: () => (useStatus(closing) === "online" ? "online" : undefined),
  useProblem: () => useProblem(troubled),
  useAccount: () => useAccount(accounts).email,
  // The hook of TanStack DB needs `useUser` beside it, as docs/guide/react.md says.
  useLiveQuery() {
    useUser(db);
    return useLiveQuery((query) => query.from({ messages })).data[0]?.text;
  },
};

function Probe({ name, watchedKey }) {
  return <p>{hooks[name](watchedKey)}</p>;
}

function Slow() {
  const end = performance.now() + RENDER_MS;
  while (performance.now() < end);
  return null;
}

async function eachFrameUntil(condition, name) {
  const deadline = Date.now() + 30_000;
  do {
    if (Date.now() > deadline) throw new Error(`${name} shows nothing`);
    await new Promise(requestAnimationFrame);
  } while (!condition());
}

/** Show the value of a hook, and hide it. Each hook has its own root, because one hook that renders
 * again would update the others. Returns a function that reveals the hook, and says whether a frame
 * could show the old value. */
async function showAndHide(name) {
  const container = document.body.appendChild(document.createElement("div"));
  const root = createRoot(container);
  const render = (mode, probe) =>
    root.render(
      <StrictMode>
        <Activity mode={mode}>{probe}</Activity>
        <Slow />
      </StrictMode>,
    );
  flushSync(() => render("visible", <Probe name={name} watchedKey="messages/private/1" />));
  const paragraph = container.firstChild;
  await eachFrameUntil(() => paragraph.textContent, name);
  const oldText = paragraph.textContent;

  // With the same element, React reveals the component without rendering it. The new key makes
  // `keepPreviousData` wait for another value when it is hidden.
  const probe = <Probe name={name} watchedKey="messages/private/2" />;
  flushSync(() => render("visible", probe));
  flushSync(() => render("hidden", probe));

  return async function reveal() {
    let isOutdated = false;
    function look() {
      const isVisible = paragraph.checkVisibility();
      isOutdated ||= isVisible && paragraph.textContent === oldText;
      return isVisible;
    }
    // The browser may draw after any task. So also look after the task that reveals the component,
    // which makes the result independent of when the next frame is due.
    new MutationObserver(look).observe(paragraph, { attributes: true });
    startTransition(() => render("visible", probe));
    await eachFrameUntil(look, name);
    return isOutdated;
  };
}

/** Return the names of the hooks that reappear with their old values. */
globalThis.revealToAnotherUser = async () => {
  await visitor.ready;
  await db.set(`members/private/${visitor.user}`, true);
  await db.set("messages/private/1", { text: "secret", author: "ann", at: 1 });
  await db.upload("receipts/1", new Blob(["secret"]));
  const reveals = new Map();
  for (const name of Object.keys(hooks)) reveals.set(name, await showAndHide(name));

  // The next user may read these keys too, so remove them.
  await db.remove("messages/private/1");
  await db.remove("receipts/1");
  await db.signOut({ forget: true });
  await visitor.signOut({ forget: true });
  closing.close();
  accounts.state = { email: null };
  troubled.problem = undefined;

  const outdated = [];
  for (const [name, reveal] of reveals) if (await reveal()) outdated.push(name);
  return outdated;
};
