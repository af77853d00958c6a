// A page that writes the time of each click, and records how old the clicks of another page are when
// they reach its callback. Both pages run on one machine, so they share a clock.

import { connect } from "/nuntwist.js";

/** The milliseconds from each click to the callback, by the time of the click. */
window.delays = new Map();

// An idle browser starts a requested frame at once. A page with an animation, which this loop stands
// for, has to wait for its next frame, and that is the slower case.
const animate = () => requestAnimationFrame(animate);
animate();

const show = ({ clickedAt }) => {
  if (!(clickedAt > performance.timeOrigin) || window.delays.has(clickedAt)) return;
  window.delays.set(clickedAt, performance.timeOrigin + performance.now() - clickedAt);
  document.body.textContent = `Clicked at ${clickedAt}`;
};

const onClick = (send) => {
  document.onpointerdown = (event) => send({ clickedAt: performance.timeOrigin + event.timeStamp });
};

/** Watch a list, and single keys beside it. Each click sets another row of the list, so that no
 * change replaces an earlier one. Resolves with the milliseconds until all watches have loaded. */
window.useNode = async ({ list, rowCount, keyCount }) => {
  const began = performance.now();
  const db = connect({ database: "app" });
  const load = (pattern, callback) =>
    new Promise((resolve, reject) => {
      db.watch(pattern, (result, changed) => resolve(callback?.(result, changed)), reject);
    });
  const showRows = (rows, changed) => {
    for (const key of changed) show(rows.get(key));
  };
  const loads = [load(`${list}/*`, showRows)];
  for (let number = 0; number < keyCount; number++) loads.push(load(`keys/${number}`));
  await Promise.all(loads);
  let clicks = 0;
  onClick((row) => db.set(`${list}/${clicks++ % rowCount}`, row));
  window.watchCanvas = () => load("canvas");
  return performance.now() - began;
};

// A page that no program controls has its options in its URL, and reports to the browser's log. It
// first lets the browser finish its start.
const START_MS = 2000;
if (location.search) {
  const options = JSON.parse(new URLSearchParams(location.search).get("options"));
  setTimeout(async () => console.log(`loaded in ${await window.useNode(options)} ms`), START_MS);
}

/** Exchange the same rows through a bare WebSocket. Resolves when it is open. */
window.useRelay = (url) =>
  new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = () => resolve();
    socket.onerror = reject;
    socket.onmessage = ({ data }) => show(JSON.parse(data));
    onClick((row) => {
      socket.send(JSON.stringify(row));
      show(row);
    });
  });
