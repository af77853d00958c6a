// A client whose WebSocket ends in the test, which plays the node.
import "../../support/internal_errors.mjs";
import { connect } from "../../../nuntwist/web/nuntwist.js";

/** Run all pending promise callbacks. */
export const settle = () => new Promise(setImmediate);

let lastIndex = 0;
const nextPosition = () => `1-${++lastIndex}-0`;

/** Turn an object into the `changes` of a notification. */
export const changesOf = (values) =>
  Object.entries(values).map(([key, value]) => ({ key, value, version: JSON.stringify(value) }));

export class ScriptedNode {
  /** The requests of the current socket that have no response yet. */
  requests = [];
  sockets = [];

  constructor(t, settings) {
    const { sockets } = this;
    const record = (text) => this.requests.push(JSON.parse(text));
    const WebSocket = class {
      send = record;
      constructor() {
        sockets.push(this);
      }
      close() {}
    };
    this.db = connect({ url: "http://node", database: "app", token: "token", WebSocket, ...settings });
    t.after(() => this.db.close());
  }

  /** Return a node whose client is online. */
  static async online(t, settings) {
    const node = new ScriptedNode(t, settings);
    await node.open();
    await node.respond({ user: null, time: 0 });
    await node.load();
    return node;
  }

  /** Open the newest socket, on which the client then logs in. */
  async open() {
    await settle();
    this.requests = [];
    this.sockets.at(-1).onopen();
    await settle();
  }

  /** Lose the socket. The test must have mocked `setTimeout`. */
  async reconnect(t) {
    this.sockets.at(-1).onclose();
    t.mock.timers.tick(1000);
    await this.open();
  }

  send(message) {
    this.sockets.at(-1).onmessage({ data: JSON.stringify(message) });
    return settle();
  }

  /** Send a part of a batch. */
  chunk(values, windows) {
    return this.send({ method: "changes", params: { changes: changesOf(values), windows } });
  }

  /** Send a whole batch, or its end. */
  change(values, windows) {
    const params = { position: nextPosition(), changes: changesOf(values), windows };
    return this.send({ method: "changes", params });
  }

  /** End the subscriptions of some patterns or windows, whose right the user has lost. */
  revoke(...patterns) {
    const error = { message: "forbidden", data: { kind: "forbidden" } };
    return this.send({ method: "ended", params: { patterns, reason: "rights", error } });
  }

  /** Announce that a refused watch is allowed now. */
  grant() {
    return this.send({ method: "event", params: { event: "granted", text: "" } });
  }

  /** Respond to the oldest request. */
  respond(result) {
    return this.send({ id: this.requests.shift().id, result });
  }

  refuse(kind) {
    return this.send({ id: this.requests.shift().id, error: { message: kind, data: { kind } } });
  }

  /** Respond to the oldest request, which is a `watch`. A live query lists all the values. */
  async load(values = {}, result = {}) {
    // The watch of a single key is requested in a microtask.
    if (!this.requests.length) await Promise.resolve();
    const { query } = this.requests[0].params;
    const window = query && JSON.stringify(query);
    this.chunk(values, window && [{ id: window, keys: Object.keys(values) }]);
    return this.respond({ position: nextPosition(), reset: true, window, ...result });
  }
}
