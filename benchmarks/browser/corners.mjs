// Runs one scenario of the group `js-corners` in Node.js, and prints the milliseconds of CPU time
// that it took, or what its comment says. The arguments are the URL of the client's module, the node's URL, a database, its
// token, the scenario and its size.
import process from "node:process";

const [client, url, database, token, scenario, size] = process.argv.slice(2);
const { connect } = await import(client);
const range = (count) => Array.from({ length: count }, (_, index) => index);

const MERGES = 20;
/** The length of an item of the large value, as JSON. */
const ITEM_BYTES = 52;
/** The warm-up lets the JIT compile the client. Otherwise a small burst would look expensive, which
 * would hide the growth. */
const WARM_UP_SETS = 1000;
const WARM_UP_BURSTS = 3;

async function cpuTimeOf(action) {
  const before = process.cpuUsage();
  await action();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1000;
}

/** Begin a watch, and resolve with the function that ends it when it has loaded. */
const load = (db, pattern, options, callback) =>
  new Promise((resolve, reject) => {
    const stop = db.watch(pattern, options, callback, reject);
    // A promise settles only after the watches that were requested before it have loaded.
    db.get("none").then(() => resolve(stop), reject);
  });

/** Make a scenario of parallel sets under a watch. `keyOf` returns the last segment of a key. */
const setsUnder =
  (callback, { options = {}, watched = "*", keyOf = (index) => index } = {}) =>
  async (db, count) => {
    async function burst(prefix, length) {
      const stop = await load(db, prefix + watched, options, callback);
      const set = (index) => db.set(prefix + keyOf(index), { rank: index });
      const time = await cpuTimeOf(() => Promise.all(range(length).map(set)));
      stop();
      await db.removeMatching(`${prefix}*`);
      return time;
    }
    for (const round of range(WARM_UP_BURSTS)) await burst(`${db.id}/${round}/`, WARM_UP_SETS);
    return burst(`${db.id}/measured/`, count);
  };

const readRows = (rows) => rows?.size;
const readPending = (_rows, _changed, _prefixes, { pending }) => pending.size;

function largeValue(bytes) {
  const item = (id) => ({ id, text: "x".repeat(30) });
  return { step: 0, items: range(bytes / ITEM_BYTES).map(item) };
}

/** Return the mean time of a step, after as many steps have warmed up. */
async function timeOfStep(step) {
  const repeat = async (first) => {
    for (const index of range(MERGES)) await step(first + index);
  };
  await repeat(1);
  return (await cpuTimeOf(() => repeat(1 + MERGES))) / MERGES;
}

/** Make a scenario in which each row of a list watches its key, until all watches end. It returns
 * the number of requests with a method. */
const requestsOfList = (method) => async (db, count) => {
  let requests = 0;
  const { send } = WebSocket.prototype;
  WebSocket.prototype.send = function (text) {
    if (JSON.parse(text).method === method) requests++;
    send.call(this, text);
  };
  const stops = range(count).map((index) => db.watch(`list/${index}`, readRows));
  await db.get("none");
  for (const stop of stops) stop();
  await db.get("none");
  return requests;
};

const SCENARIOS = {
  watch: requestsOfList("watch"),
  unwatch: requestsOfList("unwatch"),

  rows: setsUnder(readRows),
  pending: setsUnder(readPending),
  query: setsUnder(readPending, { options: { order_by: "rank", last: 50 } }),
  key: setsUnder(readPending, { watched: "one", keyOf: () => "one" }),

  async merge(db, bytes) {
    await db.set("document", largeValue(bytes));
    await load(db, "document", {}, readRows);
    return timeOfStep((step) => db.merge("document", { step }));
  },

  /** The baseline of `merge`: the node sends the whole value, which any client must parse. */
  parse(_db, bytes) {
    const text = JSON.stringify(largeValue(bytes));
    return timeOfStep(() => JSON.parse(text));
  },
};

const db = connect({ url, database, token });
await db.ready;
console.log(await SCENARIOS[scenario](db, Number(size)));
db.close();
