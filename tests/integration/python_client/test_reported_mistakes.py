"""The fixtures warn of likely mistakes in the node, the application process and the test."""

import warnings
from dataclasses import dataclass
from pathlib import Path

from nuntwist.client import mistakes
from nuntwist.client.testing import TemporaryDatabase, TemporaryNode

RULES = """
[keys."docs/{id}"]
created = "at"
file = {}
"""
FUNCTIONS = """
from dataclasses import dataclass
from nuntwist.app import App

app = App()

@dataclass
class Note:
    text: str

@app.job
def later(db) -> None:
    db.set("job", db.get("job", type=Note))
    db.add("docs/{id}", 1)

@app.transaction
def rewrite(context, note: Note) -> None:
    for key in ("function", "docs/kept"):
        context.set(key, context.get(key, type=Note))
    context.query("docs/{id}*")
    context.schedule(later)
"""


@dataclass
class Note:
    text: str


def lose_fields(db: TemporaryDatabase) -> None:
    for key in ("job", "function", "client", "many", "atomic", "updated"):
        db.set(key, {"text": "a", "tags": []})
    db.upload("docs/kept", b"a", value={"text": "a"})
    db.call("rewrite", {"note": {"text": "a", "privat": True}})
    db.run_jobs()
    for key in ("client", "docs/kept"):
        db.set(key, db.get(key, type=Note))
    db.set_many(db.query("many*", type=Note))
    db.transaction([{"key": "atomic", "value": db.get("atomic", type=Note)}])
    db.update("updated", lambda _: Note("b"), type=Note)


def lose_files(db: TemporaryDatabase) -> None:
    for target in ("nested", "docs/typed", "copy", "audit", "docs/moved"):
        db.upload("docs/1", b"a", value={"text": "a"})
        value: object = db.get("docs/1")
        if target == "copy":
            db.set(target, value)
        changed = {"nested": {"doc": value}, "docs/typed": Note("a"), "audit": Note("a")}
        value = changed.get(target, value)
        db.transaction([{"key": target, "value": value}, {"op": "remove", "key": "docs/1"}])


def test_each_loss_is_reported_and_nothing_else(tmp_path: Path) -> None:
    app = tmp_path / "app"
    app.mkdir()
    (app / "rules.toml").write_text(RULES)
    (app / "functions.py").write_text(FUNCTIONS)
    node = TemporaryNode(tmp_path, app)
    try:
        with (
            warnings.catch_warnings(record=True, action="always") as caught,
            node.database("app") as db,
        ):
            db.set_rules(RULES)
            lose_fields(db)
            lose_files(db)
    finally:
        node.stop()
    assert mistakes.DROP_MARK in (tmp_path / "node.log").read_text()
    reports = [str(warning.message) for warning in caught if warning.category is UserWarning]
    expected = [f"'tags' from '{key}'" for key in ("job", "function", "client", "many", "atomic")]
    expected += [f"not moved to '{key}'" for key in ("nested", "docs/typed", "copy")]
    expected.append("rewrite ignores 'note.privat'")
    expected += ['write "docs/*"', 'write the prefix as "docs/"']
    assert [part for part in expected if part not in "\n".join(reports)] == []
    assert len(reports) == len(expected)
