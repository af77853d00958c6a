// Makes IndexedDB fail in one page. tabs.py describes the faults.

const { transaction: begin } = IDBDatabase.prototype;
const { open } = IDBFactory.prototype;

/** The planned fault. `steps` is the number of openings and transactions that succeed before it. */
let plan;

/** Let IndexedDB fail after some steps. A page keeps its first fault. */
export const breakStorage = (fault, steps) => {
  plan ??= { fault, steps };
};

/** End the fault. What hangs already stays so. */
export const mendStorage = () => {
  plan = undefined;
};

/** Count a step, and return its fault, if it has one. */
const nextFault = (name) => {
  if (!plan) return;
  // The cache fails with the outbox, but its steps are so many that they would use up the count.
  if (name.includes("outbox")) plan.steps--;
  else if (plan.fault.endsWith("once")) return;
  const isDue = plan.fault.endsWith("once") ? plan.steps === -1 : plan.steps < 0;
  return isDue ? plan.fault.replace(" once", "") : undefined;
};

const suppress = (target, types) => {
  for (const type of types) {
    target.addEventListener(type, (event) => event.stopImmediatePropagation(), { capture: true });
  }
};

IDBFactory.prototype.open = function (name, ...rest) {
  const fault = nextFault(name);
  if (!fault || fault === "is full") return open.call(this, name, ...rest);
  const request = new EventTarget();
  request.error = new DOMException("The connection to IndexedDB is lost", "UnknownError");
  request.addEventListener("error", (event) => request.onerror?.(event));
  if (!fault.startsWith("hangs")) setTimeout(() => request.dispatchEvent(new Event("error")));
  return request;
};

IDBDatabase.prototype.transaction = function (...parameters) {
  const transaction = begin.apply(this, parameters);
  const fault = nextFault(this.name);
  if (!fault || fault === "is full") return transaction;
  if (fault === "hangs after a commit") {
    suppress(transaction, ["complete", "abort", "error"]);
    plan.fault = "hangs";
    return transaction;
  }
  if (fault === "hangs") suppress(transaction, ["abort", "error"]);
  const abort = transaction.abort.bind(transaction);
  transaction.commit = () => {};
  transaction.abort = () => {};
  queueMicrotask(abort);
  if (fault === "closes") {
    this.close();
    setTimeout(() => this.dispatchEvent(new Event("close")));
  }
  return transaction;
};

/** Let a method throw while the disk is full, except for the events that the test records. */
const limitSpace = (prototype, name) => {
  const method = prototype[name];
  prototype[name] = function (first, ...rest) {
    if (plan?.fault === "is full" && plan.steps < 0 && !`${first}`.startsWith("event ")) {
      throw new DOMException("The disk is full", "QuotaExceededError");
    }
    return method.call(this, first, ...rest);
  };
};
limitSpace(IDBObjectStore.prototype, "put");
limitSpace(Storage.prototype, "setItem");

const resultOf = (request) =>
  new Promise((resolve) => (request.onsuccess = () => resolve(request.result)));

/** The text of all records of the outbox, after the transactions that have begun. It never fails. */
export const storedText = async () => {
  const journal = Object.keys(localStorage).filter((name) => name.startsWith("nuntwist journal"));
  let text = journal.map((name) => localStorage.getItem(name)).join();
  for (const { name } of await indexedDB.databases()) {
    if (!name.includes("outbox")) continue;
    const database = await resultOf(open.call(indexedDB, name));
    for (const store of database.objectStoreNames) {
      const records = begin.call(database, store).objectStore(store).getAll();
      text += JSON.stringify(await resultOf(records));
    }
    database.close();
  }
  return text;
};
