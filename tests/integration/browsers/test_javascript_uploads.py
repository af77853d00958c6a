"""``upload`` and ``fileUrl`` of the JavaScript client, from another origin, in each browser."""

from collections.abc import Iterator

import pytest

from nuntwist.net.http.nuntwist_js import module_response
from tests.support.browsers.webdriver import Browser, Tab
from tests.support.documents import ROOT, block, blocks
from tests.support.processes.harness import Process
from tests.support.processes.wire import create_with_rules

GUIDE = ROOT / "docs/guide/files.md"
START = """
const { connect } = await import("/nuntwist.js");
window.db = connect({ database: "app", url: args[0] });
const bytes = new Uint32Array(640 * 1024).map((_, index) => index);
window.photo = new File([bytes], "a.png", { type: "image/png" });
window.isEqual = async (url) => {
  const stored = new Uint32Array(await (await fetch(url)).arrayBuffer());
  return stored.length === bytes.length && stored.every((word, index) => word === index);
};
await db.ready;
"""
CHOOSE = """
const chosen = new DataTransfer();
chosen.items.add(photo);
document.querySelector("input").files = chosen.files;
document.querySelector("input").dispatchEvent(new Event("change"));
"""
WITH_FAILURES = """
const send = fetch;
const failures = [
  async () => new Response("Bad Gateway", { status: 502 }),
  (...request) => send(...request).then(() => Promise.reject(new TypeError("lost"))),
];
window.fetch = (...request) => (failures.shift() ?? send)(...request);
const key = db.newKey("photos/retried/");
let progress;
await db.upload(key, photo, { onprogress: (latest) => (progress = latest) });
return [failures.length, progress.loaded / progress.total, await isEqual(await db.fileUrl(key))];
"""
SUPERSEDED = """
const small = new File(["a"], "b.png");
const outcomes = [];
for (const later of [(key) => db.upload(key, small), (key) => db.remove(key)]) {
  for (const isMidway of [false, true]) {
    const key = db.newKey("clips/");
    let second;
    const first = db.upload(key, photo, { onprogress: () => (second ??= later(key)) });
    if (!isMidway) second = later(key);
    const kind = await first.catch((error) => error.kind);
    await second;
    outcomes.push([kind, (await db.get(key))?.file.type ?? null]);
  }
}
return outcomes;
"""
CANCELLED = """
// Three of these exceed the quota of an address.
const large = { size: 400 << 20, slice: () => new Blob(["a"]) };
const names = [];
for (let attempt = 0; attempt < 6; attempt++) {
  const controller = new AbortController();
  const abort = () => controller.abort();
  const upload = db.upload("clips/large", large, { signal: controller.signal, onprogress: abort });
  // Abort every other upload while it waits for its ticket.
  if (attempt % 2) queueMicrotask(abort);
  names.push(await upload.catch((error) => error.kind ?? error.name));
  await db.get("clips/large");
}
return names;
"""
PLAY = """
const { watchFileUrl } = await import("/watching.js");
const size = 8000 * 120;
const words = (...numbers) => new Uint32Array(numbers);
const format = words(16, 0x10001, 8000, 8000, 0x80001);
const wave = ["RIFF", words(size + 36), "WAVEfmt ", format, "data", words(size)];
await db.upload("clips/song", new File([...wave, new Uint8Array(size)], "a.wav"));
const { fileUrl } = db;
let renewals = 0;
let renew;
db.on = (event, listener) => (renew = listener);
db.fileUrl = async (key) => `${await fileUrl(key)}&renewal=${renewals++}`;
window.audio = document.body.appendChild(document.createElement("video"));
audio.muted = true;
const loaded = () => new Promise((resolve) => (audio.onloadedmetadata = resolve));
watchFileUrl(db, "clips/song", (url) => (audio.src = url), console.error);
await loaded();
audio.currentTime = 60;
if (args[0]) await audio.play();
renew();
await loaded();
return [audio.currentTime >= 60, !audio.paused];
"""
CLIPS = 'keys."clips/{id}" = { list = "anyone", write = "anyone", file.max_bytes = "1GiB" }\n'
MISTAKES = """
const key = db.newKey("photos/refused/");
const aborted = new AbortController();
const attempts = [
  db.upload(key, "text"),
  db.upload(key, photo, { onProgress() {} }),
  db.upload(`${key}-html`, photo, { type: "text/html" }),
  db.upload(key, photo, { signal: aborted.signal, onprogress: () => aborted.abort() }),
];
const errors = (await Promise.allSettled(attempts)).map(({ reason }) => reason);
errors.push(await db.fileUrl(key).catch((error) => error));
const { connect } = await import("/nuntwist.js");
const offline = connect({ database: "app", url: location.origin });
await new Promise((resolve) => (offline.onstatus = resolve));
errors.push(await offline.upload(key, photo).catch((error) => error));
return errors.map((error) => error.kind ?? error.name);
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with Process(tmp_path_factory.mktemp("uploads")) as node:
        photos = block(GUIDE, "toml", "Allow files in the rules")
        create_with_rules(node, "app", CLIPS + 'auth.anonymous = "99/hour"\n' + photos)
        yield node


@pytest.fixture
def tab(any_browser: Browser, node: Process) -> Tab:
    files = {
        "page.html": "<!doctype html><input type=file><progress></progress><img>",
        "watching.js": (ROOT / "nuntwist/web/bindings/watching.js").read_text(),
        "nuntwist.js": module_response(b"/nuntwist.js")[0].decode(),
    }
    tab = any_browser.open(f"{any_browser.serve(files)}/page.html")
    tab.run(START, f"http://127.0.0.1:{node.address('HTTP')[1]}")
    return tab


def test_the_guide_uploads_and_shows_a_file(tab: Tab) -> None:
    script = "".join(blocks(GUIDE, "js"))
    tab.run(script[script.index("const input") :] + CHOOSE)  # The tab is already connected.
    assert tab.run("return isEqual(args[0])", tab.wait_for("document.querySelector('img').src"))


def test_an_upload_resumes_after_failed_chunks(tab: Tab) -> None:
    assert tab.run(WITH_FAILURES) == [0, 1, True]


def test_an_upload_that_cannot_succeed_fails_and_stores_nothing(tab: Tab) -> None:
    assert tab.run(MISTAKES) == [*["invalid"] * 3, "AbortError", "not_found", "unavailable"]


def test_a_later_call_supersedes_an_upload(tab: Tab) -> None:
    assert tab.run(SUPERSEDED) == [["conflict", "image/png"]] * 2 + [["conflict", None]] * 2


def test_a_cancelled_upload_frees_its_room(tab: Tab) -> None:
    assert tab.run(CANCELLED) == ["AbortError"] * 6


@pytest.mark.sample(3)
@pytest.mark.parametrize("is_playing", [False, True])
def test_a_player_continues_when_its_url_is_renewed(tab: Tab, is_playing: bool) -> None:
    assert tab.run(PLAY, is_playing) == [True, is_playing]
