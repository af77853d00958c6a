"""Whatever a plain job or a route does, its node keeps its process and its epoch."""

import json
import os
import re
import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from nuntwist.client import Admin, Database, connect
from tests.support.processes.command_line import fetch, url
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process, wait_until
from tests.support.processes.workers import state_of, worker_of

FUNCTIONS = """
import atexit, ctypes, logging, multiprocessing, os, re, resource, shutil, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from nuntwist import client
from nuntwist.app import App, Refused, Response

app = App()
DATA = Path(os.environ["NUN_APP_DATA"])
TEMPLATE = Path("templates/mail.txt")
AT_IMPORT = TEMPLATE.read_text()
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
atexit.register((DATA / f"exited-{os.getpid()}").touch)

def wait_for(name):
    while not (DATA / name).exists():
        time.sleep(0.02)

if "app/process" in sys.argv[0] and (DATA / "broken").exists():
    wait_for("fail")
    raise ValueError("no licence")

@app.transaction
def start(context, job: str) -> str:
    context.schedule(job)
    return TEMPLATE.read_text()

@app.job
async def read_template(db):
    await db.get("template")
    await db.set("template", TEMPLATE.read_text())

@app.route("/pid")
def pid(db, request):
    return Response(str(os.getpid()))

@app.route("/files")
def files(db, request):
    return Response(json=[AT_IMPORT, TEMPLATE.read_text(), bool(shutil.which("twistd"))])

def speak(method):
    print("printed after", method, flush=True)

@app.route("/streams")
def streams(db, request):
    subprocess.run(["echo", "from a program"], stdout=sys.stdout)
    logging.getLogger("shop").warning("sold", extra={"order": 7})
    for method in ("fork", "spawn"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            pool.map(speak, [method])
    return Response()

@app.route("/calls")
def calls(db, request):
    db.set_many({f"many/{number}": number for number in range(1500)})
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: db.update("sum", lambda n: n + 1, default=0), range(20)))
    key = db.add("added/", "x" * 500_000)
    try:
        db.set("sum", 0, if_exists=False)
    except client.Conflict as error:
        return Response(json=[db.count("many/*"), db.get("sum"), db.get(key), error.data["kind"]])

@app.route("/raise")
def raises(db, request):
    {}["missing"]

@app.job
def declined(db):
    raise Refused("No money.")

@app.route("/download")
def download(db, request):
    import httpx
    with httpx.Client(verify=False, trust_env=False) as http:
        return Response(str(len(http.get(db.get("url")).content)))

@app.job
def neighbour(db):
    db.set("neighbour", os.getpid())
    wait_for(db.get("gate"))
    db.set("finished", db.attempt)

@app.job
def segfault(db):
    db.increment("crashes")
    ctypes.string_at(0)

@app.route("/exit")
def exits(db, request):
    os._exit(3)

@app.route("/hang", timeout=1)
def hang(db, request):
    program = subprocess.Popen(["sleep", "600"])
    print("sleeping as", program.pid)
    program.wait()

@app.route("/backtrack", timeout=1)
def backtrack(db, request):
    print("backtracking beside", subprocess.Popen(["sleep", "600"]).pid)
    re.match("(a+)+$", "a" * 80 + "b")
"""


def write_release(folder: Path, template: str) -> Path:
    for name in ("public", "templates"):
        (folder / name).mkdir(parents=True)
    (folder / "rules.toml").touch()
    (folder / "functions.py").write_text(FUNCTIONS)
    (folder / "templates/mail.txt").write_text(template)
    (folder / "public/large.bin").write_bytes(bytes(2_000_000))
    return folder


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("application")
    link = directory / "current"
    link.symlink_to(write_release(directory / "first", "Hello"))
    with Process(directory, "--app", "current", variables={"PATH": os.defpath}) as node:
        link.unlink()
        link.symlink_to(write_release(directory / "second", "the next release"))
        yield node


@pytest.fixture
def db(node: Process) -> Iterator[Database]:
    node.create("app")
    application_pid(node)
    with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
        yield db
    admin(node).drop_database("app")
    assert re.findall(r"is primary in epoch (\d+)", node.log) == ["1"]


def admin(node: Process) -> Admin:
    return Admin(url(node), USER, PASSWORD)


def application_pid(node: Process) -> int:
    wait_until(lambda: fetch(node, "/pid")[0] == 200, "an application process")
    return int(fetch(node, "/pid")[1])


def logged_pid(node: Process, words: str) -> int:
    wait_until(lambda: words in node.log, words)
    return int(re.findall(rf"{words} (\d+)", node.log)[-1])


def wait_for_exit(*pids: int) -> None:
    wait_until(lambda: set(map(state_of, pids)) == {psutil.STATUS_ZOMBIE}, "the exits")


def start_neighbour(node: Process, db: Database, name: str) -> Path:
    """Start a job that runs until the returned file exists."""
    db.set("gate", name)
    db.call("start", {"job": "neighbour"})
    wait_until(lambda: db.get("neighbour"), "the neighbour")
    return node.data / "app-data" / name


def test_all_functions_read_the_files_of_their_nodes_release(node: Process, db: Database) -> None:
    assert db.call("start", {"job": "read_template"}) == "Hello"
    wait_until(lambda: db.get("template") == "Hello", "the async job")
    assert fetch(node, "/exit")[0] == 502
    pid = application_pid(node)
    assert json.loads(fetch(node, "/files")[1]) == ["Hello", "Hello", True]
    if sys.platform == "linux":
        assert Path(f"/proc/{pid}/oom_score_adj").read_text() == "1000\n"


def test_the_output_of_subprocesses_reaches_the_server_log(node: Process, db: Database) -> None:
    assert fetch(node, "/streams")[0] == 200
    lines = ("stdout: from a program", "warn  shop: sold order=7", "after fork", "after spawn")
    wait_until(lambda: all(line in node.log for line in lines), "the output")


def test_calls_and_errors_cross_the_process_boundary(node: Process, db: Database) -> None:
    assert json.loads(fetch(node, "/calls")[1]) == [1500, 20, "x" * 500_000, "conflict"]
    assert fetch(node, "/raise")[0] == 500
    wait_until(lambda: '{}["missing"]' in node.log, "the traceback")
    db.call("start", {"job": "declined"})
    wait_until(lambda: admin(node).jobs("app")[0]["state"] == "failed", "the refusal")
    assert admin(node).jobs("app")[0]["error"] == "Refused: No money."


def test_downloads_leave_no_garbage(node: Process, db: Database) -> None:
    db.set("url", url(node) + "/large.bin")
    fetch(node, "/download")
    processes = [psutil.Process(pid) for pid in (node.pid, application_pid(node))]
    before = sum(process.memory_info().rss for process in processes)
    for _ in range(200):
        assert fetch(node, "/download") == (200, "2000000")
    growth = sum(process.memory_info().rss for process in processes) - before
    assert growth < 100 << 20


def test_a_segfault_fails_only_its_own_job(node: Process, db: Database) -> None:
    gate = start_neighbour(node, db, "crashed")
    db.call("start", {"job": "segfault"})
    wait_until(lambda: db.get("crashes", default=0) >= 2, "two crashes")
    gate.touch()
    wait_until(lambda: [job["state"] for job in admin(node).jobs("app")] == ["failed"], "the end")
    assert db.get("crashes") == 3
    assert db.get("finished")
    wait_until(lambda: " in segfault\n" in node.log, "the log line")


def test_a_timeout_ends_its_subprocess_and_no_other_run(node: Process, db: Database) -> None:
    gate = start_neighbour(node, db, "retired")
    retired = db.get("neighbour")
    assert fetch(node, "/hang")[0] == 504
    wait_for_exit(logged_pid(node, "sleeping as"))
    wait_until(lambda: application_pid(node) != retired, "the replacement")
    gate.touch()
    wait_for_exit(retired)
    assert db.get("finished") == 1
    assert gate.with_name(f"exited-{retired}").exists()


def test_a_process_that_holds_the_gil_is_killed(node: Process, db: Database) -> None:
    gate = start_neighbour(node, db, "stuck")
    stuck = db.get("neighbour")
    assert fetch(node, "/backtrack")[0] == 504
    wait_for_exit(stuck, logged_pid(node, "backtracking beside"))
    gate.touch()
    wait_until(lambda: db.get("finished") == 2, "the neighbour's second run")


def test_the_process_drains_on_ctrl_c_and_ends_with_a_killed_node(tmp_path: Path) -> None:
    with Process(tmp_path, "--app", str(write_release(tmp_path / "app", ""))) as node:
        node.create("app")
        with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
            gate = start_neighbour(node, db, "drained")
            os.killpg(db.get("neighbour"), signal.SIGINT)
        node.send_signal(signal.SIGINT)
        wait_until(lambda: "for 1 running job" in node.log, "the stop")
        gate.touch()
        assert node.wait() == 0

        node.start()
        with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
            assert db.get("finished") == 1
        stuck = application_pid(node)
        with ThreadPoolExecutor() as pool:
            pool.submit(fetch, node, "/backtrack")
            program = logged_pid(node, "backtracking beside")
            os.kill(node.pid, signal.SIGKILL)
        wait_for_exit(stuck, program)


def test_readiness_waits_for_the_first_process_but_not_for_its_success(tmp_path: Path) -> None:
    folder = write_release(tmp_path / "app", "")
    node = Process(tmp_path, "--app", str(folder), variables={"NUN_APP_DATA": str(tmp_path)})
    (tmp_path / "broken").touch()
    node.launch()
    try:
        wait_until(lambda: "listening for HTTP" in node.log, "the port")
        assert fetch(node, "/readyz") == (503, "not ready: the application process is starting\n")
        (tmp_path / "fail").touch()
        node.wait_until_ready()
        assert fetch(node, "/readyz")[0] == 200
        assert "ValueError: no licence" in node.log
        (tmp_path / "broken").unlink()
        application_pid(node)
    finally:
        node.kill()


def test_a_replacement_that_loads_edited_code_is_reported(tmp_path: Path) -> None:
    folder = write_release(tmp_path / "app", "Hello")
    with Process(tmp_path, "--app", "app", "--workers", "2") as node:
        worker = worker_of(node)
        child = logged_pid(node, "the application process")
        assert "other code" not in node.log
        (folder / "functions.py").write_text(FUNCTIONS + "PRICE = 2\n")
        for name, pid in {"the application process": child, "worker 1": worker}.items():
            os.kill(pid, signal.SIGKILL)
            report = f"{name} runs other code than the node, because {folder}/functions.py"
            wait_until(lambda report=report: report in node.log, report)
