"""Each subcommand that contacts a node, through a load balancer in front of three instances."""

import io
import json
import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from nuntwist.base.log_entry import SET, Epoch, LogEntry
from nuntwist.cli import _SUBCOMMANDS, main
from nuntwist.storage.oplog.record import encode
from nuntwist.storage.oplog.segment import SEGMENT_HEAD
from tests.support.browsers.domain import caddy
from tests.support.processes.harness import LIMIT, clean_environment
from tests.support.processes.instances import NUN_DB, Served
from tests.support.processes.ports import free_ports
from tests.support.servers.postgresql import Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed

ADMIN = {"NUN_USER": "admin", "NUN_PWD": "a-long-password"}
RULES = """
[keys.photo]
read = "anyone"
file = { max_bytes = "10MiB", types = ["text/plain"] }
"""
FUNCTIONS = """
from nuntwist.app import App, Context

app = App()

@app.job
def remind(db) -> None:
    pass

@app.transaction
def plan(context: Context) -> str:
    context.schedule(remind, {}, after=3600)
    return "planned"
"""
CADDYFILE = """
{
    auto_https disable_redirects
}
{$TO_ALL} {
    reverse_proxy {$INSTANCES} {
        lb_policy round_robin
    }
}
{$TO_SECONDARY} {
    reverse_proxy {$SECONDARY}
}
"""
# Each row has a command line, its exit status, and a part of its output.
COMMANDS = [
    ("status", 0, "primary"),
    ("declare copy", 1, "its directory needs no declaration"),
    ("apply --check app", 0, "fit the application"),
    ("apply -d other app", 0, "Set the rules of other."),
    ("create-db -d shop -t token --rules app/rules.toml", 0, "create-db success"),
    ("dbs", 0, "shop"),
    ("rules rm -d other", 0, "no rules now"),
    ("rules set -d shop app/rules.toml", 0, "Set the rules of shop."),
    ("rules get -d shop", 0, RULES),
    ("rules check -d shop read photo", 0, "Allowed"),
    ("signing-keys -d shop secret.txt", 0, "signing-keys"),
    ("set -d shop price 17", 0, ""),
    ("get -d shop price", 0, "17"),
    ("exec 'use-db shop token; increment price 1; get price'", 0, "value 18"),
    ("ls -d shop", 0, "price\t18"),
    ("rm -d shop price", 0, ""),
    ("publish -d shop news 1", 0, ""),
    ("call -d app plan", 0, "planned"),
    ("jobs list", 0, "remind"),
    ("jobs discard --state scheduled --yes", 0, "discarded 1 job"),
    ("call -d app plan", 0, "planned"),
    ("jobs retry --state scheduled", 0, "scheduled 1 job"),
    ("link add -d other http://127.0.0.1:1 site --wait 0", 1, "The link is stored"),
    ("link status -d other", 0, "http://127.0.0.1:1"),
    ("conflicts -d other", 0, ""),
    ("link rm -d other all --yes", 0, "Removed all links"),
    ("oplog replay divergent.op", 1, "1 not written: their database does not exist"),
    ("import -d shop --merge data.jsonl", 0, "restored 1 database"),
    ("export -d shop exported.jsonl", 0, "600 keys"),
    ("import -d shop -t token --merge --host $NUN_URL", 1, "is a nuntwist node"),
    ("files upload -d shop photo photo.txt", 0, ""),
    ("backup all.nun", 0, "1 file in"),
    ("backup-app copy", 0, "1 file in"),
    ("rm -d shop photo", 0, ""),
    ("files adopt --yes", 0, "now owns"),
    ("files purge -d shop --unfinished", 0, "deleted"),
    ("restore -d shop --as copy all.nun", 0, "restored 1 database"),
    ("files download -d copy photo downloaded.txt", 0, ""),
    ("--host $NUN_URL restore-app --force copy", 0, "restored 4 databases"),
    ("set-token -d copy", 0, "Replaced the token of copy."),
    ("drop-db -d copy --yes", 0, "Dropped"),
    ("drop-db -d other --yes", 0, "Dropped"),
]
# "accounts delete" sends one request, which test_instances.py sends to a secondary.
CONTACT_NO_URL = {"init", "dev", "types", "pack", "serve", "domain", "accounts", "start"}
CONTACT_NO_URL |= {"restore-server", "accept-loss", "help", "completion"}


class Balanced(NamedTuple):
    """Instances, of which the last is a secondary with workers, and the URLs of two balancers."""

    instances: list[Served]
    round_robin: str
    to_secondary: str

    def wait_for_replication(self) -> None:
        for instance in self.instances:
            # A node responds to a forwarded command when it has caught up with the primary.
            instance.admin.link_state("app")


@pytest.fixture
def balanced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Balanced]:
    monkeypatch.chdir(tmp_path)
    app = tmp_path / "app"
    app.mkdir()
    (app / "rules.toml").write_text(RULES)
    (app / "functions.py").write_text(FUNCTIONS)
    with Postgres() as postgres, Seaweed(tmp_path / "s3") as s3, ExitStack() as stack:
        settings = ADMIN | {
            "NUN_OPLOG": postgres.url,
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "NUN_TRUSTED_PROXIES": "127.0.0.1",
            "NUN_FILES": f"s3://{BUCKET}/files",
            "NUN_S3_API_URL": f"http://127.0.0.1:{s3.address[1]}",
            "NUN_S3_KEY_ID": KEY_ID,
            "NUN_S3_SECRET_KEY": SECRET,
            # A stall of a busy machine must not cause a failover, which would abort a restore.
            "NUN_SILENCE_TIMEOUT": "60000",
        }

        def serve(name: str, **more: str) -> Served:
            return stack.enter_context(Served(app, tmp_path / name, **settings, **more))

        instances = [serve("one").ready(), serve("two"), serve("three", NUN_WORKERS="2")]
        urls = [instance.ready().url for instance in instances]
        https_port, http_port = free_ports(2)
        balanced = Balanced(
            instances, f"https://localhost:{https_port}", f"http://localhost:{http_port}"
        )
        Path("written").write_text(CADDYFILE)
        variables = {
            "TO_ALL": balanced.round_robin,
            "INSTANCES": " ".join(urls),
            "TO_SECONDARY": balanced.to_secondary,
            "SECONDARY": urls[-1],
        }
        stack.enter_context(caddy(tmp_path, https_port, Path("written"), **variables))
        yield balanced


def write_inputs() -> None:
    rows = ({"key": f"k{n}", "value": os.urandom(5_000).hex(), "version": 0} for n in range(600))
    Path("data.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    Path("photo.txt").write_text(os.urandom(3_000_000).hex())
    Path("secret.txt").write_text("s" * 32)
    entry = LogEntry(b"v", 0, 101, 1, SET, 99_999, b"k")
    Path("divergent.op").write_bytes(SEGMENT_HEAD + encode(Epoch(1, 2), 0, [entry]))
    Path("dbs").mkdir()


def values_in(file: str) -> dict[str, str]:
    rows = map(json.loads, Path(file).read_text().splitlines())
    return {row["key"]: row["value"] for row in rows}


def start(line: str, **variables: str) -> subprocess.Popen[str]:
    command = [*NUN_DB, f"--timeout={LIMIT}", *line.split()]
    environment = clean_environment(**variables)
    pipe = subprocess.PIPE
    return subprocess.Popen(command, env=environment, stdout=pipe, stderr=pipe, text=True)


def test_the_table_has_every_subcommand() -> None:
    tested = {line.removeprefix("--host $NUN_URL").split()[0] for line, _, _ in COMMANDS}
    assert tested | {"watch"} | CONTACT_NO_URL == set(_SUBCOMMANDS)


@pytest.mark.skipif(WEED is None, reason="needs SeaweedFS")
@pytest.mark.campaign
def test_every_subcommand_works_through_a_load_balancer(
    balanced: Balanced, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    write_inputs()
    variables = ADMIN | {
        "NUN_URL": balanced.round_robin,
        "NUN_DBS_DIR": "dbs",
        "SSL_CERT_FILE": "caddy/pki/authorities/local/root.crt",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"token-of-the-link\n")))

    def check(line: str, expected_status: int, expected_text: str) -> None:
        words = [f"--timeout={LIMIT}", *shlex.split(os.path.expandvars(line))]
        # These commands change the state of their process. The others need no slow start.
        if {"--check", "backup-app", "restore-app"}.intersection(words):
            status = subprocess.call([*NUN_DB, *words], env=clean_environment(**variables))
        else:
            status = main(words)
        output = "".join(capfd.readouterr())
        assert status == expected_status, (line, output)
        assert expected_text in output, line
        balanced.wait_for_replication()

    for row in COMMANDS:
        check(*row)
    assert values_in("exported.jsonl") == values_in("data.jsonl")
    assert Path("downloaded.txt").read_text() == Path("photo.txt").read_text()
    with start("watch -d shop photo", **variables) as watch:
        assert watch.stdout is not None
        first_line = watch.stdout.readline()
        watch.kill()
    assert "photo.txt" in first_line

    # A balancer that chooses by the client's address may never pick the primary.
    secondary = f"--host {balanced.to_secondary}"
    check(f"{secondary} restore -d shop --as second all.nun", 0, "restored 1 database")
    check(f"{secondary} set-token -d second", 0, "Replaced the token of second.")
    with start(f"{secondary} export -d second -", **variables) as export:
        assert export.stdout is not None
        assert export.stdout.readline()
        balanced.instances[-1].kill()
        _, error = export.communicate(timeout=LIMIT)
    assert export.returncode == 1
    assert "closed the connection" in error
    assert not any("Traceback" in instance.log for instance in balanced.instances)
