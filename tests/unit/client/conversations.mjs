// Runs the JavaScript client with a fake WebSocket and a fake clock, for test_conversations.py.
// Each input line is an action. Each output line lists what the client did after that action.

import { createInterface } from "node:readline";
import { connect } from "../../../nuntwist/web/nuntwist.js";

let events = [];
let db, socket, now, slept, resolveProbe;
/** The HTTP probes so far, each with the function that responds to it. */
let probes = [];
const timers = new Set();
/** For each name, the function that aborts its call or ends its watch. */
const stops = new Map();

const report = (...event) => events.push(event);
/** Run all pending promise callbacks. */
const settle = () => new Promise(setImmediate);

process.on("uncaughtException", (error) => report("client", "throws", error.stack));
console.error = () => {};
Math.random = () => 0.5;
performance.now = () => now;
Date.now = () => 1_800_000_000_000 + now + slept;
globalThis.setTimeout = (call, delay) => {
  const timer = { call, due: now + delay };
  timers.add(timer);
  return timer;
};
globalThis.clearTimeout = (timer) => timers.delete(timer);
globalThis.fetch = (url) =>
  new Promise((resolve) => {
    resolveProbe = resolve;
    probes.push([url.replace("http://", ""), resolve]);
  });
globalThis.WebSocket = class {
  constructor(url) {
    socket = this;
    report("wire", "opens", url);
  }
  send(text) {
    report("wire", this.isOpen ? "sends" : "sends on no connection", JSON.parse(text));
  }
  close(code = null) {
    if (!this.isClosed) report("wire", "hangs up", code);
    Object.assign(this, { isOpen: false, isClosed: true });
  }
};

const actions = {
  connect(url, tokens) {
    timers.clear();
    probes = [];
    now = slept = 0;
    const getToken = () => {
      const token = tokens.shift();
      if (token === "fails") throw new Error("no token");
      if (token === "slow") return new Promise((resolve) => setTimeout(() => resolve(token), 40_000));
      return token;
    };
    const login = tokens ? { getToken } : { token: "T1" };
    db = connect({ url, database: "board", ...login });
    db.onstatus = (status) => report("status", "is", status);
  },
  call(name, method, args, options) {
    const controller = new AbortController();
    const { signal } = controller;
    stops.set(name, () => controller.abort());
    if (method === "update") args.push((value) => value + 1);
    args.push({ ...options, signal });
    const command = async (text, rest) => (await db.request(method, { text }, rest)).messages ?? [];
    Promise.resolve(method === "command" ? command(...args) : db[method](...args)).then(
      (result) => report(name, "returns", result ?? null),
      (error) => error === signal.reason || report(name, "fails", error.kind ?? error.stack),
    );
  },
  watch(name, pattern, options) {
    const show = (state) => report(name, "shows", state instanceof Map ? [...state] : state);
    const fail = (error) => report(name, "fails", error.kind);
    stops.set(name, db.watch(pattern, options, show, fail));
  },
  listen(name, pattern) {
    const hear = (...message) => report(name, "hears", message);
    const fail = (error) => report(name, "fails", error.kind);
    stops.set(name, db.listen(pattern, hear, fail));
  },
  stop: (name) => stops.get(name)(),
  close: () => db.close(),
  accept() {
    socket.isOpen = true;
    socket.onopen();
  },
  cut() {
    Object.assign(socket, { isOpen: false, isClosed: true });
    socket.onclose();
  },
  busy() {
    Object.assign(socket, { isOpen: false, isClosed: true });
    socket.onclose({ code: 4013 });
  },
  receive: (message) => socket.onmessage({ data: JSON.stringify(message) }),
  healthy: () => resolveProbe({ status: 200 }),
  http: (target, status, node) =>
    new Map(probes).get(target)({ status, headers: new Map([["nuntwist-node", node]]) }),
  probed: () => report("probes", "are", probes.map(([target]) => target)),
  garbage: () => socket.onmessage({ data: "<html>" }),
  sleep: (seconds) => (slept += seconds * 1000),
  async wait(seconds) {
    const end = now + seconds * 1000;
    for (;;) {
      const [timer] = [...timers].sort((one, other) => one.due - other.due);
      if (!timer || timer.due > end) break;
      timers.delete(timer);
      now = timer.due;
      timer.call();
      await settle();
    }
    now = end;
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [action, ...args] = JSON.parse(line);
  try {
    await actions[action](...args);
  } catch (error) {
    report("client", "throws", error.stack);
  }
  await settle();
  console.log(JSON.stringify(events));
  events = [];
}
