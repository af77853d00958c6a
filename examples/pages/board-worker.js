// The service worker of board.html. It caches the page's files, so that the page loads without a
// network. The JavaScript client stores the data itself, with `persist: true`.
const FILES = ["board.html", "style.css", "drag.js", "name.js", "refusals.js", "/nuntwist.js", "/nuntwist-cache.js"];
const PATIENCE_MS = 3000;

addEventListener("install", (event) => event.waitUntil(caches.open("board").then((cache) => cache.addAll(FILES))));
addEventListener("fetch", (event) => event.respondWith(load(event.request)));

/** Try the network first, so that a visitor who is online gets the newest files. */
async function load(request) {
  const cache = await caches.open("board");
  const file = request.url.split(/[?#]/)[0];
  const copy = await cache.match(file);
  if (!copy) return fetch(request);
  const response = await fetch(file, { signal: AbortSignal.timeout(PATIENCE_MS) }).catch(() => {});
  if (!response?.ok) return copy;
  await cache.put(file, response.clone()).catch(() => {});
  return response;
}
