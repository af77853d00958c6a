"""The static checks of the JavaScript: types, lint and format."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import nuntwist
from nuntwist.net.http.nuntwist_js import module_response
from tests.support.documents import ROOT
from tests.support.npm import WEB, add_nuntwist, install, link_packages, run

PAGE = """
import { connect, NuntwistError, REMOVE, type Status } from "nuntwist";

const db = connect({ database: "board", getToken: async () => "token" });
db.onstatus = (status: Status) => console.log(status);
const end: () => void = db.watch("cards/*", (cards) => {
  for (const [key, card] of cards) console.log(key.length, card.text);
});
db.watch("chat/*", { last: 50 }, (messages, changed) => console.log(messages.size, changed.size));
db.watch("votes", (votes = 0) => console.log(votes));
db.watch("own/*", (own) => console.log(own.size), (error) => console.log(error.kind));
db.watch("own/*", { last: 5 }, (own) => console.log(own.size), (error) => console.log(error.kind));
db.update("seat", (holder) => (holder === db.id ? REMOVE : undefined));
db.listen("cursors/*", (key, value, from) => console.log(key, value, from));
const votes: number = await db.increment("votes");
db.set("here/" + db.id, { votes }, { ephemeral: true }).catch((error) => {
  if (error instanceof NuntwistError) console.log(error.kind);
});
const length: number = await db.call("append", "list", { votes });
console.log(length, await db.call("length", "list"));
db.watch("q/*", { order_by: "votes", reverse: true, limit: 20 }, (top) => console.log(top.size));
db.watch("q/*", { where: { open: true, "by.id": db.id } }, (mine) => console.log(mine.size));
// @ts-expect-error
db.count("q/*", { where: { owner: db.user } });
db.watch("q/*", { count: true }, (count) => console.log(count.toFixed()));
console.log((await db.query("q/*", { shallow: true })).prefixes.size, await db.count("q/*"));
end();

type Card = { text: string; votes: number; style?: { color: string; size: number } };
db.watch<Card>("cards/*", (cards) => cards.get("cards/1")?.votes.toFixed());
db.watch<Card>(`cards/${db.id}/*`, { limit: 5 }, (cards) => cards.get("a")?.text.length);
db.watch<Card>("cards/1", (card) => card?.text.length);
db.listen<Card>("cards/*", (key, card) => card.text.length);
(await db.get<Card>("cards/1"))?.votes.toFixed();
(await db.query<Card>("cards/*")).entries.get("cards/1")?.votes.toFixed();
db.update<Card>("cards/1", (card) => card && { ...card, votes: card.votes + 1 });
db.update("votes", (old = 0) => old + 1);
db.merge<Card>("cards/1", { votes: 1, style: { color: null } });
db.merge("cards/1", { any: { thing: 1 } });
db.onpending = (pending) => console.log(pending.toFixed(), db.pending.toFixed());
// @ts-expect-error: a card has no title
db.watch<Card>("cards/*", (cards) => cards.get("cards/1")?.title);
// @ts-expect-error: the key may be missing
db.watch<Card>("cards/1", (card) => card.text);
// @ts-expect-error: the result is no card
db.update<Card>("cards/1", () => 5);
// @ts-expect-error: the votes are missing
db.add<Card>("cards/", { text: "milk" });
// @ts-expect-error: the votes are a number
db.merge<Card>("cards/1", { votes: "many" });
// @ts-expect-error: there is no such option
db.set("a", 1, { ttl: 5 });
// @ts-expect-error: a pattern gives a Map
db.watch("cards/*", (cards) => cards.length);
// @ts-expect-error: a database is needed
connect({ token: "a" });
"""


def test_the_committed_type_declarations_are_current_and_check_example_calls(
    tmp_path: Path,
) -> None:
    """If this fails after a change to the JavaScript client, run ``npm run types``."""
    package = json.loads((WEB / "package.json").read_text())
    assert package["version"] == nuntwist.__version__
    link_packages(tmp_path)
    add_nuntwist(tmp_path)
    run(ROOT, "npm", "run", "types", "--", "--outDir", str(tmp_path / "types"))
    for path in (tmp_path / "types").iterdir():
        assert path.read_text() == (WEB / "types" / path.name).read_text()
    (tmp_path / "page.mts").write_text(PAGE)
    # A node serves the declarations as one file, which must compile without the package.
    (tmp_path / "served.d.mts").write_bytes(module_response(b"/nuntwist.d.ts")[0])
    (tmp_path / "other.mts").write_text(PAGE.replace('"nuntwist"', '"./served.mjs"'))
    options = ["--strict", "--noEmit", "--module", "nodenext"]
    run(tmp_path, "node_modules/.bin/tsc", *options, "page.mts", "other.mts")


MISSPELT = [
    ("connection.js", "response.retry_token", "response.retrytoken"),
    ("connection.js", 'client: "pause"', 'clients: "pause"'),
    ("connection.js", "{ kind, retry_after_ms }", "{ kind, retry_after: retry_after_ms }"),
    ("nuntwist.js", "response.prefixes", "response.levels"),
    ("presence.js", "renew: true", "renews: true"),
    ("requests.js", "again: !!sent", "again: !!sent, age_s: 0"),
    ("requests.js", "params.ephemeral", "params.ephemerals"),
    ("state.js", "digest: result?.digest", "digets: result?.digest"),
    ("state.js", "{ key, removed } = change", "{ key, deleted: removed } = change"),
]


def test_a_misspelt_field_of_the_wire_fails_the_type_check(tmp_path: Path) -> None:
    shutil.copytree(WEB, tmp_path / "web")
    expected = set()
    for name, right, wrong in MISSPELT:
        path = tmp_path / "web" / name
        before, found, after = path.read_text().partition(right)
        assert found, right
        path.write_text(before + wrong + after)
        expected.add((name, str(before.count("\n") + 1)))
    options = ["--allowJs", "--checkJs", "--strict", "--noEmit", "--target", "es2023"]
    command = [str(install(ROOT) / ".bin/tsc"), *options, "web/nuntwist.js"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert set(re.findall(r"^web/(\w+\.js)\((\d+),", done.stdout, re.MULTILINE)) == expected


@pytest.mark.parametrize("script", ["lint", "check-format", "check-console"])
def test_the_javascript_passes_each_static_check(script: str) -> None:
    """If the format check fails, run ``npm run format``."""
    install(ROOT)
    run(ROOT, "npm", "run", script)
