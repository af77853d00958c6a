"""The types of the module for pages, by the TypeScript compiler from npm."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import nuntwist

WEB = Path(nuntwist.__file__).parent / "web"
NPM = shutil.which("npm")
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
db.watch("q/*", { count: true }, (count) => console.log(count.toFixed()));
console.log((await db.query("q/*", { shallow: true })).prefixes.size, await db.count("q/*"));
end();
// @ts-expect-error: there is no such option
db.set("a", 1, { ttl: 5 });
// @ts-expect-error: a pattern gives a Map
db.watch("cards/*", (cards) => cards.length);
// @ts-expect-error: a database is needed
connect({ token: "a" });
"""


def run(command: list[str], directory: Path) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_module_has_the_types_that_it_declares(tmp_path: Path) -> None:
    """If this fails after a change of the module: ``npm run types`` in ``nuntwist/web``."""
    if NPM is None:
        pytest.skip("npm is not installed")
    package = json.loads((WEB / "package.json").read_text())
    assert package["version"] == nuntwist.__version__
    compiler = package["scripts"]["types"].partition(" nuntwist.js ")[0].split()
    if subprocess.run([*compiler, "--version"], capture_output=True, timeout=300).returncode:
        pytest.skip("npm cannot install the TypeScript compiler")
    installed = tmp_path / "node_modules" / "nuntwist"
    installed.mkdir(parents=True)
    for name in ("package.json", "nuntwist.js"):
        shutil.copy(WEB / name, installed)
    run([NPM, "run", "types"], installed)
    assert (installed / "nuntwist.d.ts").read_text() == (WEB / "nuntwist.d.ts").read_text()
    (tmp_path / "page.mts").write_text(PAGE)
    run([*compiler, "--strict", "--noEmit", "--module", "nodenext", "page.mts"], tmp_path)
