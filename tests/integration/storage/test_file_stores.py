"""Files on real nodes, in a folder and on SeaweedFS: crashes, workers, a failover, and refusals."""

from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from secrets import token_hex
from typing import Any

import pytest

from nuntwist.features.files.stores import FileStore
from nuntwist.features.files.stores.s3 import S3Store
from nuntwist.storage.snapshots.stores.s3 import connect
from tests.support.conformance.file_stores import DATA, ID, MIB, FileStoreTests, fill
from tests.support.file_transfers import RULES, call, download, finish, origin, put, upload
from tests.support.processes.command_line import CREDENTIALS, fetch, nun_db
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, Process, no_trace_of_trouble, wait_until
from tests.support.processes.ports import free_ports
from tests.support.processes.replica_set import Nodes
from tests.support.processes.wire import create_with_rules
from tests.support.processes.workers import on_worker, paused, worker_of
from tests.support.servers import nats
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, Seaweed, objects_under

KILL_AT = """
import os
from nuntwist.features.files.stores import folder
flush = folder.{function}
def kill(argument):
    if os.path.exists({trigger!r}):
        os.remove({trigger!r})
        os.kill(os.getpid(), 9)
    flush(argument)
folder.{function} = kill
"""


def in_s3(s3: Seaweed) -> dict[str, Any]:
    return {
        "NUN_FILES": f"s3://{BUCKET}/{token_hex(4)}",
        "NUN_S3_KEY_ID": KEY_ID,
        "NUN_S3_SECRET_KEY": SECRET,
        "NUN_S3_API_URL": s3.client.meta.endpoint_url,
    }


class TestS3(FileStoreTests):
    @pytest.fixture
    def store(self, s3: Seaweed) -> FileStore:
        return S3Store(s3.client, BUCKET, token_hex(4))


class Killed(BaseException):
    """Stands for the end of the process, so the store cannot handle it."""


def test_an_upload_to_s3_survives_a_crash_after_any_write(s3: Seaweed) -> None:
    data = DATA[: 5 * MIB + 1]
    client = connect(s3.client.meta.endpoint_url, KEY_ID, SECRET)
    remaining = 0

    def count_write(model: Any, **_: object) -> None:
        nonlocal remaining
        remaining -= model.http["method"] not in ("GET", "HEAD")
        if not remaining:
            raise Killed

    client.meta.events.register("after-call.s3", count_write)
    with closing(client):
        # The first four writes are alike: each stages a block.
        for writes in count(4):
            remaining = writes
            prefix = token_hex(4)
            offset = 0
            with suppress(Killed):
                store = S3Store(client, BUCKET, prefix)
                while offset < len(data):
                    offset = store.append(b"d", ID, offset, data[offset : offset + MIB], len(data))
                break
            store = S3Store(s3.client, BUCKET, prefix)
            fill(store, data, offset)
            assert store.read(b"d", ID, 0, len(data)) == data
            store.delete(b"d", ID)
            assert not objects_under(s3.client, prefix)
    assert writes > 10
    assert list(objects_under(s3.client, prefix)) == [f"d/{ID}"]


@pytest.mark.parametrize("function", ["flush_to_disk", "sync_directory"])
def test_a_kill_before_or_after_the_rename(start: Start, tmp_path: Path, function: str) -> None:
    trigger = tmp_path / "trigger"
    node = start(setup=KILL_AT.format(function=function, trigger=str(trigger)))
    create_with_rules(node, "d", RULES)
    data = DATA[: MIB + 1]
    url = call(node, "upload", key="f/1", size=len(data))["url"]
    put(node, url, data, 0)
    trigger.touch()
    with pytest.raises(ConnectionError):
        put(node, url, data, MIB)
    node.kill()
    node.start()
    finish(node, "f/1", url, data, MIB)
    assert download(node, call(node, "file_url", key="f/1")["url"]) == data


@pytest.mark.parametrize("kind", ["folder", "s3"])
def test_a_kill_after_each_step(start: Start, request: pytest.FixtureRequest, kind: str) -> None:
    node = start(variables=in_s3(request.getfixturevalue("s3")) if kind == "s3" else {})
    create_with_rules(node, "d", RULES)
    data = DATA[: MIB + 1]
    # One kill meets four uploads: after the ticket, after a chunk, with a receipt, and stored.
    urls = [call(node, "upload", key=f"f/{step}", size=len(data))["url"] for step in range(3)]
    put(node, urls[1], data, 0)
    put(node, urls[2], data, 0)
    receipt = put(node, urls[2], data, MIB)["receipt"]
    upload(node, "f/3", data)
    node.kill()
    node.start()
    finish(node, "f/0", urls[0], data)
    receipts = {"f/1": put(node, urls[1], data, MIB)["receipt"], "f/2": receipt}
    for key, receipt in receipts.items():
        call(node, "set", key=key, value={"file": {"receipt": receipt}})
    for step in range(4):
        assert download(node, call(node, "file_url", key=f"f/{step}")["url"]) == data
    assert node.stop() == 0
    no_trace_of_trouble(node.log)


def test_a_worker_continues_an_upload_in_the_folder_of_its_node(start: Start) -> None:
    node = start(variables={"NUN_WORKERS": "2"})
    create_with_rules(node, "d", RULES)
    worker = worker_of(node)
    url = call(node, "upload", key="f/1", size=len(DATA))["url"]
    # A new session waits until the worker has the ticket.
    on_worker(node, "use-db d d-token").close()
    with paused(node.pid):
        put(node, url, DATA, 0)
    with paused(worker):
        assert put(node, url, DATA, MIB) == {"offset": 2 * MIB}
    finish(node, "f/1", url, DATA, 2 * MIB)
    assert download(node, call(node, "file_url", key="f/1")["url"]) == DATA


def test_a_replica_set_needs_s3_and_continues_after_a_failover(s3: Seaweed, tmp_path: Path) -> None:
    settings = in_s3(s3)
    with Nodes(tmp_path, direct=True, **settings) as nodes:
        first, second, third = nodes.processes
        nodes.start(0, 1)
        nodes.wait_until_formed()
        create_with_rules(nodes.processes[nodes.primary()], "d", RULES)
        third.variables["NUN_FILES"] = ""
        third.start()
        wait_until(lambda: "set NUN_FILES" in first.log + second.log, "the refusal")
        assert "set NUN_FILES" in nodes.processes[nodes.primary()].admin(
            f"join {nodes.addresses[2]}"
        )
        third.kill()
        as_reader = {"NUN_ROLE": "reader", "NUN_REPLICATE_ADDR": nodes.addresses[0]}
        with Process(tmp_path / "reader", variables=as_reader) as reader:
            assert reader.wait(LIMIT) == 1
            assert "set NUN_FILES" in reader.log
            assert "Traceback" not in reader.log
        third.variables.update(settings)
        nodes.start(2)
        nodes.wait_until_formed()
        url = call(first, "upload", key="f/1", size=len(DATA))["url"]
        for number, node in enumerate(nodes.processes * 2):
            assert put(node, url, DATA, number * MIB) == {"offset": (number + 1) * MIB}
        nodes.kill(nodes.primary())
        primary = nodes.processes[nodes.primary()]
        finish(primary, "f/1", url, DATA, 6 * MIB)
        url = call(primary, "file_url", key="f/1")["url"]
        for place in nodes.running:
            assert download(nodes.processes[place], url) == DATA


def test_a_node_on_an_engine_refuses_rules_and_backups_with_files_unless_it_has_s3(
    start: Start, s3: Seaweed, tmp_path: Path
) -> None:
    single = start()
    create_with_rules(single, "d", RULES)
    upload(single, "f/1", b"sunrise")
    archive = str(tmp_path / "backup.nun")
    assert nun_db("--host", origin(single), *CREDENTIALS, "backup", archive).returncode == 0
    rules = tmp_path / "rules.toml"
    rules.write_text(RULES)
    with nats.single(tmp_path) as server:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        node = start(variables={"NUN_OPLOG": nats.url_of(server.port), "NUN_TCP_ADDR": address})
        wait_until(lambda: fetch(node, "/readyz")[0] == 200, "the election")
        node.create("e")
        for command in ("restore", archive), ("rules", "set", "-d", "e", str(rules)):
            assert "set NUN_FILES" in nun_db("--host", origin(node), *CREDENTIALS, *command).stderr
        assert node.stop() == 0
        node.variables.update(in_s3(s3))
        node.start()
        wait_until(lambda: fetch(node, "/readyz")[0] == 200, "the election")
        assert nun_db("--host", origin(node), *CREDENTIALS, "restore", archive).returncode == 0
        assert download(node, call(node, "file_url", key="f/1")["url"]) == b"sunrise"
