"""``apply --check``, and the recipe of docs/guide/migrations.md under a concurrent writer."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from nuntwist import client
from tests.support.documents import ROOT, block
from tests.support.processes.command_line import CREDENTIALS, Ended, is_refused, nun_db, url
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until

GUIDE = ROOT / "docs/guide/migrations.md"
TASKS = 450
JOBS = """
from nuntwist.app import App
app = App()

@app.transaction
def start(context) -> None:
    context.schedule("mail", {"text": "é" * 20_000}, after=3600)
    context.schedule("bill", {"amount": "1"}, after=3600)
    context.schedule("broken")

@app.job
def mail(db, text: str) -> None: ...

@app.job
def bill(db, amount: str) -> None: ...

@app.job
def broken(db) -> None:
    from nuntwist.app import Refused
    raise Refused("no")

@app.job(every=3600)
def sweep(db) -> None: ...
"""


def release(folder: Path, rules: str, functions: str | None = None) -> Path:
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text(rules)
    if functions is not None:
        (folder / "functions.py").write_text(functions)
    return folder


def run(node: Process, *words: object) -> Ended:
    return nun_db("-h", url(node), *CREDENTIALS, *map(str, words))


def test_apply_check_finds_jobs_that_a_release_cannot_run_and_changes_nothing(
    tmp_path: Path,
) -> None:
    old = release(tmp_path / "old", "", JOBS)
    changed = release(tmp_path / "changed", "", JOBS.replace("amount: str", "amount: int"))
    smaller = release(tmp_path / "smaller", "", JOBS.partition("@app.job\ndef broken")[0])
    with Process(tmp_path / "node", f"--app={old}") as node:
        admin = client.Admin(url(node), USER, PASSWORD)
        assert run(node, "apply", "--check", old).returncode == 0
        assert admin.databases() == {}
        admin.create_database("app", "tok")
        with client.connect(url(node), "app", token="tok") as db:
            db.call("start")
        wait_until(lambda: admin.jobs("app", state="failed"), "a job fails")
        wait_until(lambda: len(admin.jobs("app")) == 4, "the repeating job is stored")

        ended = run(node, "apply", "--check", changed)
        is_refused(ended, "0 values and 1 job")
        assert "1 job of bill: wrong arguments" in ended.stdout
        ended = run(node, "apply", "--check", smaller)
        assert ended.returncode == 0
        assert "sweep will not repeat" in ended.stderr
        assert admin.get_rules("app") is None


def test_the_migration_recipe_keeps_concurrent_writes_and_timestamps(tmp_path: Path) -> None:
    old = block(GUIDE, "toml", "The starting point")
    wide = block(GUIDE, "toml", "Widen the schema")
    narrow = block(GUIDE, "toml", "Narrow the schema")
    functions = block(GUIDE, "python", "Widen the schema")
    start = block(GUIDE, "sh", "Migrate the values").removeprefix("nun-db ").strip()
    v1 = release(tmp_path / "v1", old)
    v2 = release(tmp_path / "v2", wide, functions)
    v3 = release(tmp_path / "v3", narrow, functions)
    tasks = {
        f"tasks/{number:03}": {"title": "", "done": number % 3 == 0, "edited": number}
        for number in range(TASKS)
    }
    contended = list(tasks)[::2]
    has_ended = Event()

    def write(db: client.Database) -> dict[str, str]:
        """Keep appending "x" to the titles of the tasks that the migration will reach next.

        :return: the text that was appended, for each key.
        """
        titles: dict[str, str] = {}
        while not has_ended.is_set():
            found = db.query("tasks/*")
            ahead = [key for key in contended if "done" in found[key]]
            for key in ahead[:10]:
                db.update(key, lambda task: task | {"title": task["title"] + "x"})
                titles[key] = titles.get(key, "") + "x"
        return titles

    with Process(tmp_path / "node", f"--app={v2}") as node:
        admin = client.Admin(url(node), USER, PASSWORD)
        admin.create_database("app", "tok")
        admin.set_rules("app", old)
        with client.connect(url(node), "app", token="tok") as db:
            db.set_many(tasks)
            is_refused(run(node, "apply", "--check", v3), f"{TASKS} values and 0 jobs")
            assert admin.get_rules("app") == old
            assert admin.check_values("app", rules=wide).invalid == 0
            admin.set_rules("app", wide)

            with ThreadPoolExecutor() as pool:
                writer = pool.submit(write, db)
                try:
                    assert run(node, *start.split()).returncode == 0
                    wait_until(lambda: not admin.jobs("app"), "the migration ends")
                finally:
                    has_ended.set()
            titles = writer.result()
            assert titles
            migrated = db.query("tasks/*")
            for key, task in tasks.items():
                assert migrated[key]["status"] == ("done" if task["done"] else "open")
                assert migrated[key]["title"] == titles.get(key, "")
                assert (migrated[key]["edited"] == task["edited"]) == (key not in titles)

            assert run(node, "apply", "--check", v3).returncode == 0
            admin.set_rules("app", narrow)
            assert admin.check_values("app", rules=wide).invalid == 0
            is_refused(run(node, "apply", "--check", v1), f"{TASKS} values")
            admin.set_rules("app", old)
            assert db.query("tasks/*") == migrated
            with pytest.raises(client.Invalid):
                db.merge("tasks/001", {"title": "new"})
            db.merge("tasks/001", {"done": True, "status": None})
