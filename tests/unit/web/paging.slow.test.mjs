// What a list of `watchPages` costs over time, against a model of `context.paginate`.
// tests/integration/javascript/calls.test.mjs has the tests with a real node.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Pages } from "../../../nuntwist/web/pages.js";

const range = (count) => Array.from({ length: count }, (_, index) => index);

/** Stands in for `Watches` and a node. The rows are sorted by `at`, the greatest first. */
class Model {
  lists = new Set();
  rows = new Map();
  subscriptions = new Set();
  calls = 0;
  failures = 0;
  mostSubscriptions = 0;

  constructor({ size, count, keeps = () => true, isOldNode = false, errorOf = () => null }) {
    Object.assign(this, { keeps, isOldNode, errorOf });
    for (const id of range(count)) this.rows.set(id, id);
    this.pages = new Pages(this, { name: "list", args: {}, size }, (list) => (this.list = list), assert.fail);
    this.settle();
  }

  watchCall(name, { page }, callback, onError) {
    const subscription = { page, callback, onError };
    this.calls += 1;
    this.subscriptions.add(subscription);
    this.mostSubscriptions = Math.max(this.mostSubscriptions, this.subscriptions.size);
    return () => this.subscriptions.delete(subscription);
  }

  paginate({ size, after, until }) {
    assert.ok(size >= 1 && size <= 100);
    const indexAfter = (cursor) => {
      const index = this.sorted.findIndex(([, at]) => at < cursor);
      return index === -1 ? this.sorted.length : index;
    };
    const rows = this.sorted.slice(after ? indexAfter(+after) : 0, until ? indexAfter(+until) : undefined);
    let end = until ?? "";
    if (rows.length > (until === undefined ? size : 2 * size)) {
      rows.length = size;
      end = `${rows.at(-1)[1]}`;
    }
    const items = rows.map(([id]) => id).filter(this.keeps);
    return { items, ids: items.map(String), end, scanned: this.isOldNode ? undefined : rows.length };
  }

  /** Send each present subscription its result if that has changed; returns whether any has. */
  respond() {
    this.sorted = [...this.rows].sort((left, right) => right[1] - left[1]);
    let hasSent = false;
    for (const subscription of Array.from(this.subscriptions)) {
      const text = JSON.stringify(this.paginate(subscription.page));
      if (text === subscription.text || !this.subscriptions.has(subscription)) continue;
      subscription.text = text;
      const kind = this.errorOf(subscription.page, JSON.parse(text));
      this.failures += Boolean(kind);
      if (kind) subscription.onError({ kind, data: {} }, true);
      else subscription.callback(JSON.parse(text), { fromCache: false });
      hasSent = true;
    }
    return hasSent;
  }

  settle() {
    for (let round = 0; this.respond(); round++) assert.ok(round < 1000, "the list never settles");
  }

  put(id, at = id) {
    this.rows.set(id, at);
    this.settle();
  }

  loadMore() {
    this.list.loadMore();
    this.settle();
  }

  loadAll() {
    while (this.list.status === "canLoadMore") this.loadMore();
  }

  expected() {
    return this.paginate({ size: 100, until: "" }).items;
  }
}

for (const isOldNode of [false, true]) {
  test(`an idle list stays small, and can load what it has dropped (old node: ${isOldNode})`, () => {
    const model = new Model({ size: 50, count: 200, isOldNode });
    for (let id = 200; id < 3000; id++) {
      model.put(id);
      assert.equal(model.list.items[0], id);
      assert.ok(model.list.items.length <= 250);
      // The last row of the first page survives a hundred new ones.
      if (id < 300) assert.ok(model.list.items.includes(150));
    }
    assert.ok(model.mostSubscriptions <= 5);
    model.loadAll();
    assert.deepEqual(model.list.items, range(3000).reverse());
  });
}

for (const updatesForEachResponse of [1, 17]) {
  test(`rows that keep moving to the top need few pages, with ${updatesForEachResponse} updates for each response`, () => {
    const model = new Model({ size: 5, count: 30 });
    model.loadAll();
    for (let at = 30; at < 6000; at++) {
      // Row 0 never moves, so it would be lost with the last page.
      model.rows.set(1 + ((at * 7) % 29), at);
      if (at % updatesForEachResponse === 0) model.respond();
    }
    model.settle();
    assert.ok(model.mostSubscriptions <= 13, `${model.mostSubscriptions}`);
    assert.deepEqual([model.list.items, model.list.status], [model.expected(), "exhausted"]);
  });
}

test("a list that has missed many rows loads only the newest", () => {
  const model = new Model({ size: 50, count: 100 });
  for (const id of range(20_000)) model.rows.set(id, id);
  model.settle();
  assert.deepEqual(model.list.items, range(20_000).slice(-150).reverse());
  assert.ok(model.calls <= 10);
});

test("a list that grows at its end stops following, and takes no row away", () => {
  const model = new Model({ size: 10, count: 1 });
  for (let id = -1; id > -500; id--) {
    const before = model.list.items.length;
    model.put(id);
    assert.ok(model.list.items.length >= before);
  }
  assert.ok(model.list.items.length <= 60);
  model.loadAll();
  assert.equal(model.list.items.length, 500);
});

for (const size of [5, 50, 100]) {
  test(`a search finds 5 of 2,000 rows by itself, with the size ${size}`, () => {
    const model = new Model({ size, count: 2000, keeps: (id) => id % 400 === 0 });
    assert.deepEqual(model.list.items, [1600, 1200, 800, 400, 0]);
  });
}

test("a search ends at a page of items or at its bound, and loadMore continues it", () => {
  assert.equal(new Model({ size: 10, count: 2000, keeps: (id) => id % 2 }).list.items.length, 10);
  const model = new Model({ size: 50, count: 5000, keeps: (id) => id === 0 });
  assert.deepEqual([model.list.items, model.list.status, model.subscriptions.size], [[], "canLoadMore", 32]);
  model.loadMore();
  assert.deepEqual([model.list.items, model.list.status], [[0], "exhausted"]);
});

test("new rows that the function leaves out do not add pages forever", () => {
  const model = new Model({ size: 20, count: 2, keeps: (id) => id < 2 });
  for (let id = 2; id < 8000; id++) {
    model.rows.set(id, id);
    if (id % 100 === 0) model.settle();
    if (id < 3000) assert.deepEqual(model.list.items, [1, 0]);
  }
  assert.ok(model.mostSubscriptions <= 64);
});

test("a list whose loaded rows are all removed loads the next ones", () => {
  const model = new Model({ size: 2, count: 6 });
  model.rows.delete(5);
  model.settle();
  assert.deepEqual(model.list.items, [4]);
  model.rows.delete(4);
  model.settle();
  assert.deepEqual(model.list.items.slice(0, 2), [3, 2]);
});

test("items that a search has loaded beyond its size survive new rows too", () => {
  const model = new Model({ size: 5, count: 400, keeps: (id) => id < 235 || id >= 400 });
  const loaded = model.list.items;
  assert.ok(loaded.length > 50);
  for (const id of range(40)) model.put(400 + id);
  assert.deepEqual(model.list.items.slice(40), loaded);
});

for (const [reason, errorOf] of Object.entries({
  "a limit": (_, { scanned }) => scanned > 25 && "too_large",
  "the function": ({ size }) => size > 20 && "invalid",
})) {
  test(`a search does not return to a size that ${reason} has refused`, () => {
    const model = new Model({ size: 5, count: 2000, keeps: (id) => id % 100 === 0, errorOf });
    model.loadAll();
    assert.equal(model.list.items.length, 20);
    assert.ok(model.failures <= 3, `${model.failures}`);
  });
}
