"""What a forked child does with the connections of its parent, in each adapter."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE

import pytest

from nuntwist.client import connect
from tests.support.processes.harness import LIMIT, Process, wait_until
from tests.support.processes.programs import python

# The first child exits, and so finalises all that it has inherited. The second lives until its
# standard input ends.
COMMON = """
import asyncio, gc, os, sys, time, warnings
warnings.simplefilter("ignore", DeprecationWarning)
url, key = sys.argv[1:]

def fork_twice(db):
    if os.fork() == 0:
        gc.collect()
        print("child:", db.status, flush=True)
        os._exit(0)
    os.wait()
    if os.fork() == 0:
        sys.stdin.read()
        os._exit(0)

def report(db, view):
    print("parent:", db.status, view.value, flush=True)
"""
BLOCKING = """
from nuntwist.client import connect
db = connect(url, "board", token="tok")
db.set(key, "here", ephemeral=True)
watch = db.watch(key + "/news")
watch.next()
fork_twice(db)
print("forked", flush=True)
report(db, watch.next())
time.sleep(600)
"""
ASYNC = """
async def main(*_):
    db = await connect(url, "board", token="tok")
    await db.set(key, "here", ephemeral=True)
    watch = db.watch(key + "/news")
    await watch.next()
    fork_twice(db)
    print("forked", flush=True)
    report(db, await watch.next())
    await watch.next()
"""
PROGRAMS = {
    "blocking": BLOCKING,
    "asyncio": f"from nuntwist.client.asyncio import connect\n{ASYNC}asyncio.run(main())",
    "twisted": f"""from nuntwist.client.twisted import connect
from twisted.internet.task import react\n{ASYNC}react(main)""",
}
DAEMON = """
import os, sys
from twisted.internet import reactor
from nuntwist.client.twisted import connect
connecting = connect(sys.argv[1], "board", token="tok")
if os.fork():
    os.wait()
    os._exit(0)
connecting.addCallback(lambda db: print(db.status) or db.close()).addBoth(lambda _: reactor.stop())
reactor.run()
"""
EARLIER_HANDLER = """
import logging, os, sys, threading
children = []
os.register_at_fork(after_in_child=lambda: children.append(connect(url, "board", token="tok")))
from nuntwist.client import connect
url = sys.argv[1]
if os.fork() == 0:
    print(children[0].status, children[0].get("missing", "works"), flush=True)
    os._exit(0)
os.wait()
"""
WITHOUT_HANDLERS = """
import ctypes, os, sys
from nuntwist.client import connect
db = connect(sys.argv[1], "board", token="tok")
if ctypes.PyDLL(None).fork() == 0:
    print(db.status, flush=True)
    os._exit(0)
os.wait()
print(db.status)
"""
GEVENT = """
from gevent import monkey; monkey.patch_all()
import os, sys, time
from nuntwist.client import connect
db = connect(sys.argv[1], "board", token="tok")
wake_up = db.inner._driver._thread._loop._ssock.fileno()
inode = os.fstat(wake_up).st_ino
if os.fork() == 0:
    time.sleep(0.1)
    print(db.status, os.fstat(wake_up).st_ino == inode, flush=True)
    os._exit(0)
os.wait()
print(db.status, db.get("missing", "works"))
"""
IMPORTS = """
import sys
from nuntwist.client import connect
before = set(sys.modules)
url = sys.argv[1].replace("127.0.0.1", "localhost")
with connect([url, "https://localhost:1"], "board", get_token=lambda: "tok") as db:
    dict(db.watch("flags/*").next())
print(set(sys.modules) - before)
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Process(tmp_path_factory.mktemp("node"), variables={"NUN_PRESENCE_GRACE": "0.1"}) as node:
        node.create("board")
        yield "http://{}:{}".format(*node.address("HTTP"))


@pytest.mark.parametrize("adapter", PROGRAMS)
def test_a_child_is_closed_and_neither_disturbs_nor_outlives_the_session(
    adapter: str, url: str
) -> None:
    command = [sys.executable, "-c", COMMON + PROGRAMS[adapter], url, adapter]
    with (
        connect(url, "board", token="tok") as db,
        subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as parent,
    ):
        try:
            assert parent.stdout is not None
            assert parent.stdout.readline() == "child: closed\n"
            assert parent.stdout.readline() == "forked\n"
            version = db.get_versioned(adapter).version
            db.set(f"{adapter}/news", "later")
            assert parent.stdout.readline() == "parent: online later\n"
            # A reconnect would have renewed the key.
            assert db.get_versioned(adapter).version == version
        finally:
            parent.kill()
        # With the socket still open in the child, the node would wait 35 s for a pong.
        wait_until(lambda: db.get(adapter) is None, "the end of the key", limit=20)
        assert parent.communicate(timeout=LIMIT) == ("", "")


@pytest.mark.parametrize(
    ("program", "printed"),
    [(DAEMON, "online\n"), (EARLIER_HANDLER, "online works\n")],
    ids=["a daemon that is forked before the reactor runs", "a fork handler of the program"],
)
def test_a_connection_that_belongs_to_the_child_stays_open(
    program: str, printed: str, url: str, tmp_path: Path
) -> None:
    assert python(tmp_path, "-c", program, url) == printed


def test_a_child_is_closed_also_if_no_fork_handler_runs(url: str, tmp_path: Path) -> None:
    """That is how uWSGI forks."""
    assert python(tmp_path, "-c", WITHOUT_HANDLERS, url) == "closed\nonline\n"


def test_a_loop_that_survives_under_gevent_takes_no_wake_ups(url: str, tmp_path: Path) -> None:
    assert python(tmp_path, "-c", GEVENT, url) == "closed False\nonline works\n"


def test_connecting_and_watching_import_no_module(url: str, tmp_path: Path) -> None:
    """A fork during an import in another thread leaves the child with half of a module."""
    assert python(tmp_path, "-c", IMPORTS, url) == "set()\n"
