// The JavaScript clients of workload.py. The arguments are the folder of their release
// and the URLs of the nodes. old_clients.py describes the input and the output.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const [release, ...urls] = process.argv.slice(2);
const { connect } = await import(`${release}/nuntwist/web/nuntwist.js`);
let isStopping = false;

async function until(condition) {
  const deadline = Date.now() + 60_000;
  while (!condition()) {
    assert.ok(Date.now() < deadline, `waited in vain for ${condition}`);
    await sleep(20);
  }
}

async function write(client) {
  while (!isStopping) {
    const number = client.orders.length + 1;
    const [, count, order] = await Promise.all([
      client.db.set(`writes/${client.name}/${number}`, number),
      client.db.increment(`counts/${client.name}`),
      client.db.call("order"),
    ]);
    assert.equal(count, number, "an increment was lost or repeated");
    client.orders.push(order);
    await sleep(100);
  }
}

const clients = [...urls, urls].map((url, place) => {
  const db = connect({ database: "app", token: "tok", url });
  const client = { name: `javascript-${place}`, db, orders: [], watched: new Map() };
  db.watch("writes/*", (values) => {
    assert.ok(values.size >= client.watched.size, "a watch has lost keys");
    client.watched = new Map(values);
  });
  client.writing = write(client);
  return client;
});

for await (const line of createInterface(process.stdin)) {
  if (line === "write") {
    const counts = clients.map(({ orders }) => orders.length);
    await until(() => clients.every(({ orders }, place) => orders.length > counts[place] + 2));
    console.log("null");
  } else if (line === "stop") {
    isStopping = true;
    await Promise.all(clients.map(({ writing }) => writing));
    console.log(JSON.stringify(Object.fromEntries(clients.map(({ name, orders }) => [name, orders]))));
  } else {
    await until(() => clients.every(({ watched }) => watched.has("writes/last")));
    console.log(JSON.stringify(clients.map(({ watched }) => Object.fromEntries(watched))));
  }
}
process.exit(0);
