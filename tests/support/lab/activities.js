// Keeps a page of the lab busy, and records the outcome of everything that it tries.

import { Accounts } from "/nuntwist-accounts.js";

const { db } = new Accounts({ database: "app" });
const prefix = `ledger/${crypto.randomUUID()}`;
const lab = { db, attempts: [], acknowledged: [], statuses: [], news: {}, users: new Set(), start, stop };
let writes = 0;
let isRunning = false;

db.onstatus = (status) => lab.statuses.push([Date.now() / 1000, status]);
db.watch("ledger/*", { limit: 1 }, () => {});
db.watch("news", recordNews, (error) => recordNews(error.kind));
window.lab = lab;

function recordNews(text) {
  lab.news[text] ??= Date.now() / 1000;
}

async function write() {
  const key = `${prefix}-${writes++}`;
  await db.increment(key);
  lab.acknowledged.push(key);
}

function upload() {
  return db.upload(`photos/${db.user}`, new Blob([`photo ${writes}`], { type: "text/plain" }));
}

async function fetchOk(path, method) {
  const response = await fetch(path, { method, cache: "no-store" });
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.text();
}

async function getToken() {
  const grant = JSON.parse(await fetchOk("/accounts/token", "POST"));
  lab.users.add(grant.user);
}

async function record(activity, action) {
  const attempt = { activity, began: Date.now() / 1000, ended: null, error: null };
  lab.attempts.push(attempt);
  try {
    await action();
  } catch (error) {
    attempt.error = String(error);
  }
  attempt.ended = Date.now() / 1000;
}

async function repeat(pauseMs, step) {
  while (isRunning) {
    await step();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

function start() {
  isRunning = true;
  repeat(100, () => record("write", write));
  repeat(1000, () => record("upload", upload));
  // These stand for the requests of many users, so none waits for the previous one.
  repeat(1000, () => void record("token", getToken));
  repeat(1000, () => void record("reload", () => fetchOk("/", "GET")));
}

function stop() {
  isRunning = false;
}
