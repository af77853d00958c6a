"""The exit status of ``nun-db status`` while S3 refuses the writes of a real node."""

from contextlib import suppress
from secrets import token_hex
from urllib.error import HTTPError

import pytest

from nuntwist.features.files.stores.s3 import S3Store
from tests.support.file_transfers import RULES, call, origin, put
from tests.support.processes.command_line import CREDENTIALS, nun_db
from tests.support.processes.fixtures import Start
from tests.support.processes.harness import wait_until
from tests.support.processes.wire import create_with_rules
from tests.support.servers import strict_s3
from tests.support.servers.s3 import snapshot_settings


@pytest.mark.parametrize("kind", ["snapshots", "files"])
def test_the_status_fails_until_s3_accepts_writes_again(start: Start, kind: str) -> None:
    with strict_s3.running() as service:
        store = S3Store(service.client, strict_s3.BUCKET, token_hex(4))
        url = service.client.meta.endpoint_url
        node = start(variables=snapshot_settings(url, token_hex(4), NUN_FILES=store.location))
        create_with_rules(node, "d", RULES)
        ticket = call(node, "upload", key="f/1", size=4)["url"]
        wait_until(store.read_marker, "the claim of the file store")
        for fault in (strict_s3.refuse_writes(403, "AccessDenied"), None):
            service.fault = fault
            if kind == "files":
                with suppress(HTTPError):
                    put(node, ticket, b"data", 0)
            else:
                node.admin("snapshot true d")
            ended = nun_db("--host", origin(node), *CREDENTIALS, "status")
            assert ended.returncode == (0 if fault is None else 1)
            assert ("access is denied" in ended.stdout) == (fault is not None)
        assert node.stop() == 0
