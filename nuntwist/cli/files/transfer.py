"""``nun-db files upload`` and ``download``."""

import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click

from nuntwist.base.flushing import write_then_rename
from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.keys import json_value
from nuntwist.cli.output import CliError, progress, say_json, shown, write
from nuntwist.cli.python_client import database, database_option, json_option, token_option
from nuntwist.cli.text_input import STANDARD, standard_input
from nuntwist.client.files.transfer import MAX_CHUNK_BYTES


@click.command()
@database_option
@token_option
@json_option
@click.option("--value", default="{}", help="Fields to merge into the value, as a JSON object")
@click.option("--name", "file_name", help="The name for downloads, instead of that of FILE")
@click.option("--type", "media_type", help="The media type, instead of a guess from the name")
@click.option("--ttl-ms", type=click.IntRange(1), help="Remove the key after this time")
@click.argument("key")
@click.argument("file", type=click.Path(allow_dash=True))
@click.pass_obj
def upload(
    node: RemoteNode,
    name: str,
    token: str | None,
    as_json: bool,
    value: str,
    file_name: str | None,
    media_type: str | None,
    ttl_ms: int | None,
    key: str,
    file: str,
) -> None:
    """Upload FILE, or standard input for -, as the file of KEY."""
    if not value.lstrip().startswith("{"):
        raise CliError("""--value must be a JSON object, such as '{"caption":"Rex"}'.""")
    fields = json_value(value)
    with database(name, token) as db, ExitStack() as stack:
        bar: Any = None

        def show_progress(sent: int, size: int) -> None:
            nonlocal bar
            if bar is None:
                bar = stack.enter_context(progress("Uploading", size))
            bar.update(max(0, sent - bar.pos))

        version = db.upload(
            key,
            standard_input() if file == STANDARD else Path(file),
            value=fields,
            name=file_name,
            type=media_type,
            on_progress=show_progress,
            ttl_ms=ttl_ms,
            timeout=node.step_timeout,
        )
    if as_json:
        say_json({"key": key, "version": version})


@click.command()
@database_option
@token_option
@click.argument("key")
@click.argument("file", type=click.Path(allow_dash=True, readable=False))
@click.pass_obj
def download(node: RemoteNode, name: str, token: str | None, key: str, file: str) -> None:
    """Download the file of KEY to FILE, or to standard output for -."""
    with (
        database(name, token) as db,
        db.open_file(key, timeout=node.step_timeout) as stored,
        _output(file) as write_chunk,
        progress("Downloading", stored.info.size) as bar,
    ):
        while chunk := stored.read(MAX_CHUNK_BYTES):
            write_chunk(chunk)
            bar.update(len(chunk))


@contextmanager
def _output(file: str) -> Iterator[Callable[[bytes], object]]:
    """Yield a function that writes to a file. A regular file is replaced only on success."""
    if file == "-":
        yield write
        return
    path = Path(file)
    try:
        if path.exists() and not path.is_file():
            with path.open("wb") as device:
                yield device.write
            return
        path = path.resolve()
        temporary = path.with_name(f".{secrets.token_hex(8)}.part")
        with write_then_rename(temporary, lambda: path, 0o666) as output:
            if path.exists():
                temporary.chmod(path.stat().st_mode & 0o777)
            yield output.write
    except OSError as error:
        if error.errno is None:
            raise  # The client's Timeout is an OSError too.
        raise CliError(f"{shown(file)} cannot be written: {error.strerror}.") from None
