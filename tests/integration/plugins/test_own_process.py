"""The code of an application cannot hang a node that owns its process, or delay its exit."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from nuntwist.client import Database, Internal, NuntwistError, connect
from nuntwist.client.child_node import inherited_environment
from tests.support.processes.command_line import url
from tests.support.processes.harness import LIMIT, Process, wait_until

FUNCTIONS = """
import atexit, ctypes, os, re, resource, smtplib, socket, subprocess, threading, time
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen
from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.threads import deferToThread
from nuntwist.app import App

app = App()
silent = socket.create_server(("127.0.0.1", 0))
port = silent.getsockname()[1]

def loop(context):
    while True: pass  # loop

def sleep(context):
    time.sleep(1000)  # sleep

def http(context):
    urlopen(f"http://127.0.0.1:{port}/")  # http

def mail(context):
    smtplib.SMTP("127.0.0.1", port, "localhost")  # mail

def backtrack(context):
    re.match("(a+)+$", "a" * 80 + "b")  # backtrack

def catch_once(context):
    try:
        time.sleep(1000)  # catch_once
    except BaseException:
        return

def catch_always(context):
    while True:
        try:
            time.sleep(1000)  # catch_always
        except BaseException:
            pass

def in_the_node(context):
    from nuntwist.settings import one_of
    # A function of nuntwist in which the time passes, and which must run to its end.
    wait = eval("lambda sleep, done: (sleep(0.6), done())", one_of.__globals__)
    while True: wait(time.sleep, lambda: open("returned", "w").close())  # in_the_node

@app.transaction
def block(context, how: str) -> None:
    context.set("written", how)
    globals()[how](context)

@app.query
def endless(context, reads: bool):
    while True:
        if reads:
            context.get("key")

@app.transaction
def nap(context, seconds: float) -> str:
    time.sleep(seconds)
    return "awake"

@app.transaction
def suspend(context) -> str:
    pid = os.getpid()
    script = f"sleep 0.1; kill -STOP {pid}; sleep 1.5; kill -CONT {pid}"
    subprocess.run(["sh", "-c", script])
    time.sleep(0.1)
    return "awake"

@app.transaction
def start(context, job: str) -> None:
    context.schedule(job)

@app.job
async def fill_threads(db):
    from twisted.internet import reactor
    for _ in range(10):
        deferToThread(time.sleep, 1000)
    ThreadPoolExecutor().submit(time.sleep, 1000)
    threading.Thread(target=time.sleep, args=[1000], daemon=False).start()
    atexit.register(lambda: open("exited", "w").close())
    await HostnameEndpoint(reactor, "localhost", port).connect(Factory.forProtocol(Protocol))
    await db.set("resolved", True)

@app.job
async def stall(db):
    await db.set("stalling", True)
    time.sleep(1000)  # stall

@app.job
async def crash(db):
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)
"""


@contextmanager
def running(directory: Path, timeout: str) -> Iterator[tuple[Process, Database]]:
    folder = directory / "app"
    (folder / "public").mkdir(parents=True)
    (folder / "rules.toml").write_text("")
    (folder / "functions.py").write_text(FUNCTIONS)
    # `REAL_EXIT` is not a node setting. Such a variable makes the test harness start a new Python
    # interpreter for the node, so that the interpreter's normal shutdown is tested.
    variables = {"NUN_FUNCTION_TIMEOUT": timeout, "REAL_EXIT": "1"}
    with Process(directory, "--app", str(folder), variables=variables) as node:
        node.create("app")
        with connect(url(node), "app", token="tok", timeout=LIMIT) as db:
            yield node, db


def line_of(mark: str) -> int:
    return FUNCTIONS[: FUNCTIONS.index(f"# {mark}\n")].count("\n") + 1


def test_code_that_blocks_fails_with_its_line_and_changes_nothing(tmp_path: Path) -> None:
    with running(tmp_path, "1") as (node, db):
        assert db.call("suspend") == "awake"
        limit = "1"
        ways = "loop sleep http mail backtrack catch_once catch_always in_the_node"
        for how in ways.split():
            place = f"functions.py, line {line_of(how)}, after blocking the node for {limit} s"
            with pytest.raises(Internal, match=f"the function block was interrupted in {place}"):
                db.call("block", {"how": how})
            limit = "0.1"
        assert (tmp_path / "app/returned").exists()
        assert db.get("written") is None
        assert db.call("nap", {"seconds": 0}) == "awake"
        db.call("start", {"job": "stall"})
        place = f"interrupted in functions.py, line {line_of('stall')},"
        wait_until(lambda: place in node.log, "the interruption of the job")
        assert node.stop() == 0
        assert f'functions.py", line {line_of("loop")}, in loop' in node.log


def test_the_limits_of_a_query_name_the_remedies(tmp_path: Path) -> None:
    with running(tmp_path, "2") as (_, db):
        for reads in (False, True):
            with pytest.raises(NuntwistError, match=r"read fewer keys.*context\.paginate"):
                db.read_call("endless", {"reads": reads})


def test_threads_delay_neither_name_resolution_nor_the_exit(tmp_path: Path) -> None:
    with running(tmp_path, "0") as (node, db):
        assert db.call("nap", {"seconds": 0.3}) == "awake"
        db.call("start", {"job": "fill_threads"})
        wait_until(lambda: db.get("resolved"), "the connection to a name")
        assert node.stop() == 0
        assert "stopped" in node.log
        assert (tmp_path / "exited").exists()


def test_a_segmentation_fault_names_the_function(tmp_path: Path) -> None:
    with running(tmp_path, "2") as (node, db):
        assert not psutil.Process(node.pid).children(), "no function needs a process"
        db.call("start", {"job": "crash"})
        wait_until(lambda: " in crash\n" in node.log, "the stack")
        assert node.stop() == -signal.SIGSEGV


def test_only_the_function_timeout_and_the_plugins_are_inherited_from_a_developer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("NUN_FUNCTION_TIMEOUT", "0")
    monkeypatch.setenv("NUN_PLUGINS", "uploads")
    monkeypatch.setenv("NUN_REPLICATE_ADDR", "production:3014")
    settings = [name for name in inherited_environment() if name.startswith("NUN_")]
    assert settings == ["NUN_FUNCTION_TIMEOUT", "NUN_PLUGINS"]
