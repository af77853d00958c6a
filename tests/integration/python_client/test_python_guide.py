"""The code of docs/guide/python.md and the examples in Python, run as a user runs them."""

import re
import runpy
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from nuntwist.client import connect, requests, state
from tests.support.documents import block, blocks_in
from tests.support.processes.harness import (
    LIMIT,
    NO_CREDENTIALS,
    Process,
    local_login,
)
from tests.support.processes.programs import PYTEST, environment, python

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"
GUIDE = (ROOT / "docs/guide/python.md").read_text()
TEST_OF_A_BACK_END = block(ROOT / "docs/guide/testing.md", "python", "Test a separate back end")
TEST_OF_THE_VIEWS = """
import asyncio, gc
import django.test
from django.conf import settings
from fastapi.testclient import TestClient
from nuntwist.client.asyncio import connect
from service import app

def test_each_view_adds_a_card(nuntwist_db, monkeypatch):
    monkeypatch.setenv("BOARD_URL", nuntwist_db.url)
    monkeypatch.setenv("BOARD_DATABASE", nuntwist_db.name)
    monkeypatch.setenv("BOARD_TOKEN", nuntwist_db.token)
    settings.configure(ROOT_URLCONF="urls")
    django.setup()
    with TestClient(app) as fastapi_client:
        for client in (fastapi_client, django.test.Client()):
            key = client.post("/cards?text=Picnic").json()["key"]
            assert nuntwist_db.get(key) == {"text": "Picnic"}

def test_the_stream_ends_its_watch_when_the_visitor_leaves(nuntwist_db):
    async def visit():
        async with connect(nuntwist_db.url, nuntwist_db.name, token=nuntwist_db.token) as db:
            app.state.db = db
            bodies = asyncio.Queue()
            has_left = asyncio.Event()

            async def receive():
                await has_left.wait()
                return {"type": "http.disconnect"}

            scope = {"type": "http", "method": "GET", "path": "/cards/events"}
            scope |= {"query_string": b"", "headers": []}
            request = asyncio.create_task(app(scope, receive, bodies.put))
            await bodies.get()
            assert (await bodies.get())["body"] == b"data: {}\\n\\n"
            await db.set("cards/1", 1)
            assert (await bodies.get())["body"] == b'data: {"cards/1": 1}\\n\\n'
            has_left.set()
            await request
            await db.get("cards/1")
            assert list(db._backend.state) == []

    gc.disable()
    asyncio.run(visit())
"""


def programs() -> dict[str, str]:
    """Return the guide's programs by file name. Blocks without a name form ``blocking.py``."""
    found: dict[str, str] = {}
    for code in blocks_in(GUIDE, "python"):
        named = re.match(r"# (\w+\.py)\n", code)
        name = named[1] if named else "blocking.py"
        found[name] = found.get(name, "") + code
    return found


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Process(tmp_path_factory.mktemp("guide"), variables=NO_CREDENTIALS) as node:
        for name in ("board", "examples"):
            node.post(f"{local_login()}; create-db {name} {name}-token")
        yield f"http://127.0.0.1:{node.address('HTTP')[1]}"


@pytest.mark.parametrize("name", programs())
def test_a_program_prints_what_the_guide_says(name: str, url: str, tmp_path: Path) -> None:
    text = programs()[name].replace("http://127.0.0.1:3013", url)
    (tmp_path / name).write_text(text)
    assert python(tmp_path, name, TOKEN="board-token").splitlines() == re.findall(r"# → (.*)", text)


def test_the_guides_to_testing_and_web_frameworks_work(tmp_path: Path) -> None:
    guide = ROOT / "docs/guide/web-frameworks.md"
    service = block(guide, "python", "FastAPI")
    urls = block(guide, "python", "Django")
    stream = block(guide, "python", "Stream changes from a view")
    (tmp_path / "service.py").write_text(service + stream)
    (tmp_path / "urls.py").write_text(urls)
    (tmp_path / "test_views.py").write_text(TEST_OF_THE_VIEWS)
    (tmp_path / "test_service.py").write_text(TEST_OF_A_BACK_END)
    assert "3 passed" in python(tmp_path, *PYTEST)


@pytest.mark.campaign
def test_the_code_of_a_user_passes_mypy_strict(tmp_path: Path) -> None:
    for name, text in programs().items():
        (tmp_path / name).write_text(text)
    (tmp_path / "test_app.py").write_text(TEST_OF_A_BACK_END)
    # In strict mode, mypy reports an unnecessary `type: ignore`. These wrong calls therefore fail
    # the check if the client's types are Any.
    (tmp_path / "wrong.py").write_text(
        "from nuntwist.client import Status\n"
        "from nuntwist.client.testing import TemporaryDatabase\n"
        "def use(db: TemporaryDatabase) -> Status:\n"
        "    db.url + 1  # type: ignore[operator]\n"
        "    db.watch('a', type=int).next()['a'].upper()  # type: ignore[attr-defined]\n"
        "    db.get_many(['a'], type=int)['a'].upper()  # type: ignore[attr-defined]\n"
        "    db.remove_matching('log/*', to='log/1')  # type: ignore[call-arg]\n"
        "    db.count('*', to=None)  # type: ignore[arg-type]\n"
        "    return db.status\n"
    )
    examples = map(str, [EXAMPLES / "programs/presence.py", *EXAMPLES.glob("fastapi_service/*.py")])
    python(tmp_path, "-m", "mypy", "--strict", "--config-file=", ".", *examples)


def test_the_documented_limits_match_the_code() -> None:
    output = (
        f"| {requests.MAX_WAITING:,} pending requests",
        f"| {state.MAX_MESSAGES:,} unread messages of a listener, "
        f"or {state.MAX_MESSAGE_BYTES >> 20} MiB",
        f"| {state.MAX_REMOVED:,} unread removals",
    )
    reference = (ROOT / "docs/reference/python.md").read_text()
    assert [text for text in output if text not in GUIDE + reference] == []


def test_the_fastapi_service_passes_its_tests() -> None:
    output = python(EXAMPLES / "fastapi_service", *PYTEST, PYTHONDONTWRITEBYTECODE="1")
    assert "3 passed" in output


def test_the_rules_of_the_qa_example_pass_their_tests() -> None:
    assert "5 passed" in python(EXAMPLES / "qa", *PYTEST, PYTHONDONTWRITEBYTECODE="1")


def test_the_presence_example_prints_who_joins_and_leaves(url: str) -> None:
    command = [sys.executable, EXAMPLES / "programs/presence.py", "--url", url, "examples"]
    with subprocess.Popen(
        [*command, "examples-token", "Ann"], env=environment(), stdout=subprocess.PIPE, text=True
    ) as child:
        try:
            assert child.stdout is not None
            assert child.stdout.readline() == "here: Ann\n"
            with connect(url, "examples", token="examples-token") as db:
                db.set("online/ben", "Ben", ephemeral=True)
                assert child.stdout.readline() == "here: Ann, Ben\n"
            assert child.stdout.readline() == "here: Ann\n"
        finally:
            child.kill()
    refused = subprocess.run(
        [*command, "wrong", "Ann"], env=environment(), capture_output=True, text=True, timeout=LIMIT
    )
    assert (refused.returncode, refused.stderr.partition(":")[0]) == (1, "unauthorized")


def test_the_analysis_counts_the_visits_of_its_period() -> None:
    analysis = runpy.run_path(str(EXAMPLES / "programs/analysis.py"))
    figures, visit = analysis["figures"], analysis["Visit"]
    assert figures([], 1000)["bars"] == [0] * 36
    counted = [(1001, "/", "ann"), (1000, "/", "ben"), (825, "/docs", "ann")]
    left_out = [(824, "/old", "cy"), (1e300, "/future", "cy")]
    visits = [visit(at * 1000, page, who, "phone") for at, page, who in counted + left_out]
    assert figures(visits, 1002) == {
        "visits": 3,
        "visitors": 2,
        "median": 1.5,
        "bar_seconds": 5,
        "bars": [1, *[0] * 34, 2],
        "pages": [("/", 2), ("/docs", 1)],
        "devices": [("phone", 3)],
    }
