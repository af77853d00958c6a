"""Files in the application process and across a restart, on real nodes."""

import asyncio
import json
import random
from io import BytesIO
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from PIL import Image

from nuntwist.client import Admin, Conflict, NuntwistError, connect
from nuntwist.client.asyncio import connect as connect_async
from nuntwist.client.testing import TemporaryNode
from tests.support.documents import block, blocks
from tests.support.processes.harness import PASSWORD, USER, Process
from tests.support.processes.ports import free_ports
from tests.support.processes.wire import create_with_rules

GUIDE = Path(__file__).parents[3] / "docs/guide/files.md"
RULES = "\n".join(blocks(GUIDE, "toml"))
THUMBNAILS = block(GUIDE, "python", "Thumbnails")
OTHER_EXAMPLES = [example for example in blocks(GUIDE, "python") if example != THUMBNAILS]
FUNCTIONS = THUMBNAILS + "\n".join(OTHER_EXAMPLES).replace("app = App()", "")
CONTENT = random.Random(1).randbytes(3_000_000)
COPIES = """
from nuntwist.app import Response

@app.route("/copy", methods=["POST"])
def copy(db, request):
    db.upload("photos/lobby/2", db.open_file("photos/lobby/1"), type="image/png")
    db.schedule(copy_again)
    return Response(db.file_url("photos/lobby/2"))

@app.job
async def copy_again(db) -> None:
    file = await db.open_file("photos/lobby/2")
    await db.upload("photos/lobby/3", await file.read(), name="3.png")
"""


def test_the_guide_makes_a_thumbnail_and_routes_and_async_jobs_copy_files(tmp_path: Path) -> None:
    app = tmp_path / "app"
    app.mkdir()
    (app / "functions.py").write_text(FUNCTIONS + COPIES)
    (app / "rules.toml").write_text(RULES)
    photo = BytesIO()
    Image.frombytes("RGB", (1_000, 500), CONTENT).save(photo, "PNG")
    node = TemporaryNode(tmp_path, app)
    try:
        with node.database("app") as db:
            db.set_rules(RULES)
            ann, bob = db.visitor("ann"), db.visitor("bob")
            ann.upload("photos/lobby/1", photo, name="noise.png")
            with pytest.raises(NuntwistError, match="no such photo"):
                bob.call("request_thumbnail", {"room": "lobby", "id": "1"})
            ann.call("request_thumbnail", {"room": "lobby", "id": "1"})
            with urlopen(f"{db.url}/copy", b"") as response:
                assert response.read().startswith(b"/v1/files/app/")
            db.run_jobs()
            assert Image.open(bob.open_file("thumbnails/lobby/1")).size == (256, 128)
            ann.remove("thumbnails/lobby/1")
            with urlopen(bob.file_url("photos/lobby/3")) as response:
                assert response.read() == photo.getvalue()
    finally:
        node.stop()


def test_an_upload_resumes_at_another_url_after_the_node_is_killed(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    urls = [f"http://{first}", f"http://{second}"]
    with Process(tmp_path, variables={"NUN_HTTP_ADDR": first}) as node:
        node.create("board")
        Admin(urls, USER, PASSWORD).set_rules("board", RULES)

        def restart_once(sent: int, size: int) -> None:
            if node.variables["NUN_HTTP_ADDR"] == first:
                node.kill()
                node.variables["NUN_HTTP_ADDR"] = second
                node.launch()

        with connect(urls, "board", token="tok") as db:
            db.upload("photos/a/1", CONTENT, type="image/png", on_progress=restart_once)
            assert db.file_url("photos/a/1").startswith(urls[1])
            assert db.open_file("photos/a/1").read() == CONTENT


def test_a_cancelled_task_frees_its_room_and_a_later_upload_wins(tmp_path: Path) -> None:
    async def scenario(url: str) -> None:
        async def cancelled_upload() -> None:
            task = asyncio.current_task()
            assert task is not None
            async with connect_async(url, "d", token="d-token") as db:
                await db.upload("a", CONTENT, on_progress=lambda *_: task.cancel())

        for _ in range(3):
            with pytest.raises(asyncio.CancelledError):
                await asyncio.create_task(cancelled_upload())
        async with connect_async(url, "d", token="d-token") as db:
            uploads = db.upload("a", CONTENT), db.upload("a", b"small")
            first, _version = await asyncio.gather(*uploads, return_exceptions=True)
            assert isinstance(first, Conflict)
            assert await (await db.open_file("a")).read() == b"small"

    with Process(tmp_path, variables={"NUN_MAX_FILES_SIZE": "6MiB"}) as node:
        create_with_rules(node, "d", "keys.a.file = {}")
        asyncio.run(scenario(f"http://127.0.0.1:{node.address('HTTP')[1]}"))


def test_the_guide_has_a_trash_folder_attachments_and_shared_documents(tmp_path: Path) -> None:
    app = tmp_path / "app"
    app.mkdir()
    (app / "functions.py").write_text(FUNCTIONS)
    (app / "rules.toml").write_text(RULES)
    node = TemporaryNode(tmp_path, app)
    try:
        with node.database("app") as db:
            db.set_rules(RULES)
            ann = db.visitor("ann")
            path = f"{ann.user}/1"
            ann.upload(
                f"documents/{path}", b"text", value={"shared_with": [db.visitor("bob").user]}
            )
            ann.call("discard", {"id": "1"})
            assert ann.get(f"documents/{path}") is None
            assert ann.open_file(f"trash/{path}").read() == b"text"
            ann.call("put_back", {"id": "1"})

            def download_as(name: str) -> bytes:
                headers = {"Authorization": f"Bearer {db.visitor_token(name)}"}
                with urlopen(Request(f"{db.url}/shared/{path}", headers=headers)) as response:
                    url = json.load(response)["url"]
                with urlopen(db.url + url) as response:
                    return bytes(response.read())

            assert download_as("bob") == b"text"
            with pytest.raises(HTTPError, match="403") as refusal:
                download_as("cem")
            refusal.value.close()

            ann.set(f"reports/{path}", {})
            for name in "ab":
                ann.upload(f"attachments/{path}/{name}", b"text")
            assert ann.get(f"reports/{path}") == {"attachments": 2}
            ann.call("delete_report", {"id": "1"})
            assert ann.get(f"attachments/{path}/a") is None
    finally:
        node.stop()
