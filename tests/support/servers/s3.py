"""A real S3 server (SeaweedFS), a proxy that injects faults, and readers for stored snapshots."""

import json
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from twisted.internet.defer import execute

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.interfaces import SnapshotHeader
from nuntwist.model.access.tokens.secrets import hash_secret
from nuntwist.storage.archive_format import ArchiveReader
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.heartbeat import RUNNING
from nuntwist.storage.snapshots.stores.manifest import Snapshot, decode
from nuntwist.storage.snapshots.stores.s3 import MANIFEST, BucketCopy, Prefix, connect
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.processes.harness import wait_until
from tests.support.processes.ports import free_ports

KEY_ID, SECRET = "test-key-id", "test-secret-key"
BUCKET = "snapshots"
START_LIMIT = 120.0
"""How long to wait for the server to accept its first object, in seconds. It usually needs about 8
seconds."""
VOLUMES = 7
"""How many volumes (data files) SeaweedFS creates when a bucket receives its first object."""
NO_WAIT = """
from nuntwist.storage.snapshots.stores import heartbeat
heartbeat.QUIET_SECONDS = 0
"""
"""The ``setup`` of a node that takes its prefix without waiting for a predecessor's heartbeat."""
WEED = shutil.which("weed")


class Seaweed:
    """A SeaweedFS server. As a context manager, it is started, and killed and deleted on exit."""

    def __init__(self, directory: Path, host: str = "127.0.0.1") -> None:
        self.directory = directory
        self._child: subprocess.Popen[bytes] | None = None
        names = ("master", "volume", "filer", "s3")
        self._ports = dict(zip([*names, *(f"{n}.grpc" for n in names)], free_ports(8), strict=True))
        self.address = (host, self._ports["s3"])
        url = f"http://{host}:{self._ports['s3']}"
        self.client = connect(url, KEY_ID, SECRET, inflight=20, retries=2)
        (directory / "data").mkdir(parents=True)
        account = {
            "name": "test",
            "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        (directory / "s3.json").write_text(json.dumps({"identities": [account]}))

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.directory / "data", ignore_errors=True)

    def start(self) -> None:
        """Start the server, and wait until it accepts uploads."""
        options = [
            f"-{name}.port={self._ports[name]}" for name in ("master", "volume", "filer", "s3")
        ]
        options += [
            f"-{name}.port.grpc={self._ports[name + '.grpc']}"
            for name in ("master", "volume", "filer", "s3")
        ]
        # Newer releases of SeaweedFS also listen on fixed ports, which would collide between tests,
        # so disable those listeners.
        usage = subprocess.run([str(WEED), "server", "-h"], capture_output=True, text=True)
        further = ("-s3.port.iceberg", "-s3.port.lance")
        options += [f"{name}=0" for name in further if name in usage.stdout + usage.stderr]
        with (self.directory / "log").open("ab") as log:
            self._child = subprocess.Popen(
                [
                    str(WEED),
                    f"-logdir={self.directory}",
                    "server",
                    f"-dir={self.directory / 'data'}",
                    f"-ip={self.address[0]}",
                    "-s3",
                    f"-s3.config={self.directory / 's3.json'}",
                    "-master.telemetry=false",
                    "-master.electionTimeout=1s",
                    "-master.volumeSizeLimitMB=64",
                    "-volume.max=100",
                    *options,
                ],
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        wait_until(self._takes, "the S3 server to take an object", START_LIMIT)
        # A new server creates its other volumes 15 s after the first. Until then, a burst of
        # uploads can fail with an internal error.
        last_volume = self.directory / "data" / f"{BUCKET}_{VOLUMES}.dat"
        wait_until(last_volume.exists, "the volumes of the S3 server", START_LIMIT)

    def _takes(self) -> bool:
        assert self._child is not None
        assert self._child.poll() is None, (self.directory / "log").read_text()[-2000:]
        client = self.client
        try:
            with suppress(
                client.exceptions.BucketAlreadyExists, client.exceptions.BucketAlreadyOwnedByYou
            ):
                client.create_bucket(Bucket=BUCKET)
            # Upload a large object: a small one would succeed before any volume is ready.
            client.put_object(Bucket=BUCKET, Key="probe", Body=bytes(2 << 20))
        except Exception:
            # Any error means that the server is not ready yet.
            time.sleep(0.2)
            return False
        return True

    def kill(self) -> None:
        """Kill the server with SIGKILL."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()
            self._child = None


def snapshot_settings(url: str, prefix: str, **more: str) -> dict[str, str]:
    """Return the environment variables for a node that stores its snapshots in S3."""
    return {
        "NUN_STORAGE_STRATEGY": "s3",
        "NUN_S3_BUCKET": BUCKET,
        "NUN_S3_PREFIX": prefix,
        "NUN_S3_KEY_ID": KEY_ID,
        "NUN_S3_SECRET_KEY": SECRET,
        "NUN_S3_API_URL": url,
        "NUN_S3_RETRY": "1",
        **more,
    }


def objects_under(client: Any, prefix: str) -> dict[str, bytes]:
    """Download the objects under a prefix, except for the ever-changing heartbeats of nodes, and
    return them by key without the prefix."""
    found: dict[str, bytes] = {}
    for page in client.get_paginator("list_objects_v2").paginate(
        Bucket=BUCKET, Prefix=prefix + "/"
    ):
        for one in page.get("Contents", ()):
            if one["Key"].endswith(f"/{RUNNING}"):
                continue
            # The node may delete an obsolete object between the listing and the download.
            with suppress(client.exceptions.NoSuchKey):
                body = client.get_object(Bucket=BUCKET, Key=one["Key"])["Body"].read()
                found[one["Key"][len(prefix) + 1 :]] = body
    return found


def heartbeat_of(client: Any, prefix: str) -> bytes | None:
    """Return the content of the object ``running`` of a prefix; None if there is none."""
    found = Prefix(client, BUCKET, prefix).get(RUNNING)
    return None if found is None else found[0]


def manifests(found: dict[str, bytes]) -> dict[int, Snapshot]:
    """Decode and verify the snapshots in the downloaded objects ``found``, and return them by
    database id."""
    if MANIFEST not in found:
        return {}
    read = {one.header.database_id: one for one in decode(found[MANIFEST], MANIFEST)}
    for one in read.values():
        entries_of(found, one)
    return read


def entries_of(found: dict[str, bytes], snapshot: Snapshot) -> set[tuple[str, str]]:
    """Return the keys and values of a snapshot, and verify its checksums."""
    held: dict[bytes, LogEntry] = {}
    for part in filter(None, snapshot.parts):
        reader = ArchiveReader(part.name)
        for ops in reader.feed(found[part.name]):
            if isinstance(ops, list):
                held |= {op.key: op for op in ops}
        reader.finish()
        assert reader.checksum == part.checksum
    return {(key.decode(), (op.value or b"").decode()) for key, op in held.items() if op.index}


def put_many(client: Any, prefix: str, many: int) -> None:
    """Upload snapshots of ``many`` databases, each with one key and one token."""
    token = hash_secret(b"tok", b"salt" * 4, 14)
    named = tuple((number, b"d%d" % number) for number in range(1, many + 1))
    files = SimulatedFiles()
    copy = BucketCopy(files, True, None, Prefix(client, BUCKET, prefix))
    storage = DiskStorage(files, execute, copy)
    storage.open()
    for number, name in named:
        head = SnapshotHeader(number, name, b"newer", many, Epoch(1, 1))
        writer = storage.begin(head, None)
        writer.write(
            0,
            [
                LogEntry(token, 0, number, 1, SET, number, b"$$token"),
                LogEntry(b"of %d" % number, 0, number, 1, SET, number, b"k"),
            ],
        )
        writer.commit()
    admin = SnapshotHeader(0, b"$admin", b"newer", many, Epoch(1, 1), databases=named)
    storage.begin(admin, None).commit()
    storage.finish_round()
