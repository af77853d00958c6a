"""Copies the contents of servers and folders into the files of a sample, and back.

The dumps of NATS, PostgreSQL and SQLite are text, and do not depend on the server's version.
"""

import asyncio
import base64
import json
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
from nats.aio.client import Client

from tests.support.processes.harness import LIMIT
from tests.support.servers.nats import NatsServer, url_of
from tests.support.servers.postgresql import Postgres, program
from tests.support.servers.s3 import BUCKET, Seaweed, objects_under

_WITHOUT_DATA = shutil.ignore_patterns(".gitignore", "lock", "spare")
_KEPT_PADDING = 4096
"""How many of the zeros at the end of a killed node's log are saved, out of some megabytes."""
_NOT_PORTABLE = re.compile(r"--|\\|SET |SELECT pg_catalog\.set_config|$")
"""Matches the comments of pg_dump, its commands for psql, its settings, and empty lines."""


def save_directory(data: Path, folder: Path) -> None:
    """Save a data directory. Its ``.gitignore`` would hide the sample from git."""
    shutil.copytree(data, folder, ignore=_WITHOUT_DATA)
    for segment in folder.glob("oplog-*.seg"):
        content = segment.read_bytes()
        end_of_data = len(content.rstrip(b"\0"))
        segment.write_bytes(content[: end_of_data + _KEPT_PADDING])


def save_bucket(s3: Seaweed, prefix: str, folder: Path) -> None:
    """Save each object below a prefix as a file."""
    for name, content in objects_under(s3.client, prefix).items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def load_bucket(s3: Seaweed, prefix: str, folder: Path) -> None:
    """Upload what :func:`save_bucket` has saved."""
    for path in filter(Path.is_file, folder.rglob("*")):
        key = f"{prefix}/{path.relative_to(folder)}"
        s3.client.put_object(Bucket=BUCKET, Key=key, Body=path.read_bytes())


def save_postgresql(server: Postgres, file: Path) -> None:
    """Save all tables as SQL."""
    command = [program("pg_dump"), "--inserts", "--no-owner", "--no-privileges", server.url]
    lines = subprocess.check_output(command, encoding="utf-8").splitlines()
    statements = [f"{line}\n" for line in lines if not _NOT_PORTABLE.match(line)]
    file.write_text("".join(statements), encoding="utf-8")


def load_postgresql(server: Postgres, file: Path) -> None:
    """Run what :func:`save_postgresql` has saved, as the role that the nodes use."""
    with psycopg.connect(server.url) as connection:
        connection.execute(file.read_bytes())


def save_sqlite(database: Path, file: Path) -> None:
    """Save all tables as SQL, which has a tenth of the size of the database file."""
    with closing(sqlite3.connect(database)) as connection:
        file.write_text("\n".join([*connection.iterdump(), ""]), encoding="utf-8")


def run_sqlite(database: Path, script: str) -> None:
    """Run SQL statements, such as those that :func:`save_sqlite` has saved."""
    with closing(sqlite3.connect(database)) as connection:
        connection.executescript(script)


def save_nats(server: NatsServer, file: Path) -> None:
    """Save the configuration of each stream, and its messages in base64, as JSON."""
    streams = []
    for stream in server.ask("$JS.API.STREAM.LIST", {})["streams"]:
        config = stream["config"]
        # This field has the version of the server.
        del config["metadata"]
        first = stream["state"]["first_seq"]
        messages = []
        for number in range(first, stream["state"]["last_seq"] + 1):
            response = server.ask(f"$JS.API.STREAM.MSG.GET.{config['name']}", {"seq": number})
            messages.append(response["message"]["data"])
        streams.append({"config": config, "first_seq": first, "messages": messages})
    file.write_text(json.dumps(streams, indent=1) + "\n")


def load_nats(server: NatsServer, file: Path) -> None:
    """Create the streams that :func:`save_nats` has saved, with the same sequence numbers."""
    for stream in json.loads(file.read_text()):
        name = stream["config"]["name"]
        server.ask(f"$JS.API.STREAM.CREATE.{name}", stream["config"])
        asyncio.run(_publish(server, stream))
        if stream["first_seq"] > 1:
            server.ask(f"$JS.API.STREAM.PURGE.{name}", {"seq": stream["first_seq"]})


async def _publish(server: NatsServer, stream: dict[str, Any]) -> None:
    (subject,) = stream["config"]["subjects"]
    trimmed = [b""] * (stream["first_seq"] - 1)
    client = Client()
    await client.connect(url_of(server.port))
    for message in [*trimmed, *map(base64.b64decode, stream["messages"])]:
        await client.jetstream().publish(subject, message, timeout=LIMIT)
    await client.close()
