"""The jobs of a real node survive ``kill -9``, and ``nun-db jobs`` manages them."""

import json
import shutil
import signal
from pathlib import Path

from nuntwist.client import connect
from tests.support.processes.command_line import CREDENTIALS, is_refused, nun_db, url
from tests.support.processes.harness import Process, wait_until
from tests.support.processes.workers import worker_of

FUNCTIONS = """
import os
from twisted.internet.defer import Deferred
from nuntwist.app import App

app = App()

@app.job
async def mail(db):
    await db.increment(f"started/{db.job_id}")
    if os.environ.get("HANG"):
        await Deferred()
    await db.set(f"done/{db.job_id}", os.getpid())

@app.transaction
def order(context, count: int, after: int) -> list[str]:
    return [context.schedule(mail, after=after) for _ in range(count)]
"""


def test_due_jobs_survive_a_kill_and_run_only_in_the_main_process(tmp_path: Path) -> None:
    folder = tmp_path / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    with Process(tmp_path, "--app", str(folder), variables={"HANG": "1"}) as node:
        node.create("app")
        with connect(url(node), "app", token="tok") as db:
            due = db.call("order", {"count": 20, "after": 0})
            wait_until(lambda: db.count("started/*") == 16, "the first runs")
            later = db.call("order", {"count": 2, "after": 3_600})
            node.stop(signal.SIGKILL)

    with Process(tmp_path, "--app", str(folder), variables={"NUN_WORKERS": "2"}) as node:
        worker_of(node)
        with connect(url(node), "app", token="tok") as db:
            wait_until(lambda: db.count("done/*") == 20, "all due jobs")
            assert db.query("done/*") == {f"done/{job_id}": node.pid for job_id in due}
            assert sorted(db.query("started/*").values()) == [1] * 4 + [2] * 16

            jobs = (*CREDENTIALS, "--host", url(node), "jobs")
            listed = nun_db(*jobs, "list", "--json").stdout.splitlines()
            assert {json.loads(line)["id"] for line in listed} == set(later)
            assert nun_db(*jobs, "retry", later[0]).stdout == "scheduled 1 job\n"
            wait_until(lambda: db.get(f"done/{later[0]}"), "the retried job")
            assert later[1] in nun_db(*jobs, "list").stdout
            discarded = nun_db(*jobs, "discard", "--state", "scheduled", "--yes")
            assert discarded.stdout == "discarded 1 job\n"
            is_refused(nun_db(*jobs, "retry", later[1]), "no such job")


KEYED = """
from nuntwist.app import App

app = App()

@app.job
def remind(db) -> None:
    pass

@app.job(cron="0 9 29 2 *")
def digest(db) -> None:
    pass

@app.transaction
def plan(context, key: str) -> str:
    return context.schedule(remind, after=3600, key=key)
"""


def test_a_restore_reports_held_jobs_which_are_managed_by_their_ids(tmp_path: Path) -> None:
    (tmp_path / "public").mkdir()
    (tmp_path / "rules.toml").write_text("")
    (tmp_path / "functions.py").write_text(KEYED)
    with Process(tmp_path / "node", variables={"NUN_APP": str(tmp_path)}) as node:
        node.create("app")
        with connect(url(node), "app", token="tok") as db:
            first, second = (db.call("plan", {"key": key}) for key in ("cart/1", "cart/2"))
        admin = (*CREDENTIALS, "--host", url(node))
        archive = str(tmp_path / "night.nun")
        wait_until(lambda: "digest" in nun_db(*admin, "jobs", "list").stdout, "the cron job")
        nun_db(*admin, "backup", archive)
        restored = nun_db(*admin, "restore", archive, "--force")
        assert "\nheld 2 jobs of app, " in restored.stdout, restored.stderr
        status = nun_db(*admin, "status")
        assert (status.returncode, "it holds 2 stored jobs" in status.stdout) == (1, True)
        assert nun_db(*admin, "jobs", "retry", first).stdout == "scheduled 1 job\n"
        assert nun_db(*admin, "jobs", "discard", second).stdout == "discarded 1 job\n"
        _, reminder, digest = nun_db(*admin, "jobs", "list").stdout.splitlines()
        assert reminder.split()[:3] == [first, "remind", "scheduled"]
        assert " cart/1 " in reminder
        assert " 0 9 29 2 * UTC " in digest
        assert nun_db(*admin, "status").returncode == 0


def test_a_copied_directory_holds_its_jobs_until_it_is_declared_as_moved(tmp_path: Path) -> None:
    (tmp_path / "public").mkdir()
    (tmp_path / "rules.toml").write_text("")
    (tmp_path / "functions.py").write_text(KEYED)
    with Process(tmp_path / "original", variables={"NUN_APP": str(tmp_path)}) as original:
        original.create("app")
        with connect(url(original), "app", token="tok") as db:
            db.call("plan", {"key": "cart/1"})
        original.stop()
    copy = Process(tmp_path / "copy", variables={"NUN_APP": str(tmp_path), "NUN_WORKERS": "2"})
    shutil.copytree(original.data, copy.data, dirs_exist_ok=True)
    with copy:
        admin = (*CREDENTIALS, "--host", url(copy))
        wait_until(lambda: " held " in nun_db(*admin, "jobs", "list").stdout, "the held job")
        status = nun_db(*admin, "status")
        assert (status.returncode, "nun-db declare moved" in status.stdout) == (1, True)
        assert nun_db(*admin, "declare", "moved").returncode == 0
        wait_until(lambda: nun_db(*admin, "status").returncode == 0, "a healthy status")
        assert " held " not in nun_db(*admin, "jobs", "list").stdout
