"""The S3 server of deploy/postgres/compose.yaml, run with the command lines of that file."""

import shutil
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
import pytest
import yaml

from nuntwist.storage.snapshots.stores.s3 import connect
from tests.support.browsers.domain import program
from tests.support.processes.harness import LIMIT, ROOT, clean_environment, wait_until
from tests.support.processes.ports import free_ports
from tests.support.servers.s3 import SECRET, START_LIMIT, WEED

WITHOUT_PASSWORD = [
    "GET /app/photo",
    "PUT /app/photo",
    "DELETE /app/photo",
    "GET /app?list-type=2",
    "PUT /app?policy",
    "POST /",
    "GET /buckets",
    "PUT /buckets",
    "GET /app/../buckets",
    "GET /buckets/../app/photo",
    "POST /messaging_pb.SeaweedS3IamCache/PutIdentity",
]


def status_of(port: int, request: str) -> int:
    method, path = request.split()
    with closing(HTTPConnection("127.0.0.1", port, timeout=LIMIT)) as connection:
        connection.request(method, path)
        return connection.getresponse().status


@pytest.mark.skipif(not (WEED and shutil.which("caddy")), reason="needs SeaweedFS and Caddy")
def test_only_the_password_gives_access_to_uploads(tmp_path: Path) -> None:
    parts = ("master", "volume", "filer", "s3")
    options = [f"-{part}.{kind}" for part in parts for kind in ("port", "port.grpc")]
    port, *private_ports = free_ports(1 + len(options))
    ports = dict(zip(options, private_ports, strict=True))
    with ExitStack() as stack:
        # The path of a Unix socket must be short.
        volume = stack.enter_context(TemporaryDirectory())
        text = (ROOT / "deploy/postgres/compose.yaml").read_text()
        for old, new in {
            "${S3_PASSWORD:?}": SECRET,
            "=/data": f"={volume}",
            "unix//seaweedfs": f"unix/{volume}",
            ":9333": f":{ports['-master.port']}.{ports['-master.port.grpc']}",
            ":8333 {": f":{port} {{",
        }.items():
            assert old in text
            text = text.replace(old, new)
        compose = yaml.safe_load(text)
        service = compose["services"]["seaweedfs"]
        assert service["network_mode"] == "none"
        command = ["weed", *service["command"], "-master.electionTimeout=1s"]
        command += [f"{option}={number}" for option, number in ports.items()]
        environment = clean_environment(**service["environment"])
        weed = stack.enter_context(subprocess.Popen(command, env=environment, cwd=volume))
        stack.callback(weed.kill)
        wait_until(Path(volume, "s3.sock").exists, "SeaweedFS", START_LIMIT)
        subprocess.run(compose["services"]["bucket"]["entrypoint"], check=True, timeout=START_LIMIT)
        (tmp_path / "Caddyfile").write_text(compose["configs"]["s3"]["content"])
        homes = dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(tmp_path))
        stack.enter_context(program(["caddy", "run"], port, tmp_path, **homes))

        client = connect(f"http://127.0.0.1:{port}", "nuntwist", SECRET, inflight=1, retries=5)
        client.head_bucket(Bucket="app")
        client.put_object(Bucket="app", Key="photo", Body=b"sunrise")
        for request in WITHOUT_PASSWORD:
            assert status_of(port, request) == 403, request
        assert client.get_object(Bucket="app", Key="photo")["Body"].read() == b"sunrise"
        sockets = psutil.Process(weed.pid).net_connections()
        hosts = {one.laddr.ip for one in sockets if one.status == psutil.CONN_LISTEN}
        assert hosts == {"127.0.0.1"}
