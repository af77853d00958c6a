"""A node stops although its bucket accepts connections and never responds."""

import socket
from contextlib import closing
from http.client import HTTPConnection
from secrets import token_hex

import pytest

from tests.support.file_transfers import RULES, call
from tests.support.processes.fault_proxy import FaultProxy
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import LIMIT, wait_until
from tests.support.processes.wire import create_with_rules
from tests.support.servers.s3 import BUCKET, Seaweed, snapshot_settings

ENDLESS_RETRIES = "20"
"""These attempts and their back-off take much longer than a test waits for a node to exit."""
SHORT_TIMEOUTS = """
from nuntwist.storage.snapshots.stores import s3
s3.READ_SECONDS = 2
s3.STOP_SILENCE_SECONDS = 1
"""


def test_a_stop_does_not_wait_for_an_upload(start: Start) -> None:
    with socket.create_server(("127.0.0.1", 0)) as bucket:
        bucket.settimeout(LIMIT)
        settings = snapshot_settings(
            f"http://127.0.0.1:{bucket.getsockname()[1]}",
            "unused",
            NUN_STORAGE_STRATEGY="disk",
            NUN_FILES=f"s3://{BUCKET}/files",
            NUN_S3_RETRY=ENDLESS_RETRIES,
        )
        node = start(variables=settings)
        create_with_rules(node, "d", RULES)
        url = call(node, "upload", key="f/1", size=1)["url"]
        with closing(HTTPConnection(*node.address("HTTP"))) as upload:
            upload.request("PUT", f"{url}&offset=0", b"a")
            with bucket.accept()[0]:
                assert node.stop() == 0
    assert "Traceback" not in node.log


@pytest.mark.parametrize("is_copying", [False, True])
def test_a_stop_gives_up_copying_snapshots(start: Start, s3: Seaweed, is_copying: bool) -> None:
    with closing(FaultProxy(s3.address[1])) as proxy:
        settings = snapshot_settings(proxy.url, token_hex(4), NUN_S3_RETRY=ENDLESS_RETRIES)
        if is_copying:
            settings["NUN_DECLUTTER_INTERVAL"] = "1"
        node = start(variables=settings, setup=SHORT_TIMEOUTS)
        proxy.response_delay = LIMIT
        passed = proxy.passed
        node.create("d")
        if is_copying:
            wait_until(lambda: proxy.passed > passed, "a request to the bucket")
        assert node.stop() == 0
        assert "the node is stopping" in node.log
        assert "Traceback" not in node.log
        proxy.response_delay = 0.0
        node.start().select("d").close()
