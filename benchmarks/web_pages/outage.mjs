// Clients write continuously while the server restarts. After standard input has ended, this prints
// the longest gap between two acknowledged writes of each client, in seconds.
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

const [moduleUrl, url] = process.argv.slice(2);
const { connect } = await import(moduleUrl);
const clients = Array.from({ length: 30 }, () => connect({ url, database: "app" }));
process.stdin.resume();

async function longestGap(db) {
  let longest = 0;
  while (!process.stdin.readableEnded) {
    const begin = performance.now();
    await sleep(100);
    await db.set("visit", 1);
    longest = Math.max(longest, performance.now() - begin);
  }
  return longest / 1000;
}

await Promise.all(clients.map((db) => db.set("visit", 1)));
console.log("connected");
console.log(JSON.stringify(await Promise.all(clients.map(longestGap))));
process.exit(0);
