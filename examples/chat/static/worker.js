// The service worker caches the application's files, so that it opens without a network.
// The JavaScript client stores the data and the pending writes.
const FILES = ["./", "app.js", "app.css"];
const PATIENCE_MS = 3000;
const SILENCE_MS = 20_000;

addEventListener("install", (event) => event.waitUntil(caches.open("chat").then((cache) => cache.addAll(FILES))));
addEventListener("fetch", (event) => {
  const file = event.request.url.split(/[?#]/)[0];
  if (FILES.some((name) => new URL(name, location).href === file)) event.respondWith(load(event, file));
});

/** Prefer the newest file. If it is slow, serve the copy, and let the download finish. */
async function load(event, file) {
  const cache = await caches.open("chat");
  const copy = await cache.match(file);
  if (!copy) return download(cache, file).catch(() => fetch(file));
  const newest = download(cache, file).catch(() => copy);
  event.waitUntil(newest);
  const timeout = new Promise((resolve) => setTimeout(resolve, PATIENCE_MS, copy));
  return Promise.race([newest, timeout]);
}

/** Fetch a whole file, and store it as the new copy. */
async function download(cache, file) {
  // A request without any response would occupy one of the browser's few connections.
  const request = new AbortController();
  const timer = setTimeout(() => request.abort(), SILENCE_MS);
  const response = await fetch(file, { signal: request.signal });
  clearTimeout(timer);
  if (!response.ok) throw new Error(`${file} has the status ${response.status}.`);
  await response.clone().blob(); // The body may be slow, or may break off.
  await cache.put(file, response.clone()).catch(console.warn);
  return response;
}
