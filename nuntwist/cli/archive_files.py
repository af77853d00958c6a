"""Where archives and lines come from and go to: a file, ``-``, or an object in S3.

A file is written under a temporary name and renamed when it is complete, so an older one stays if
anything goes wrong. Backups hold all data and the hashes of all tokens: only their owner may read
them. What is read from standard input or S3 goes to a temporary file first, because it is read
twice: to be checked, and to be sent.

``s3://BUCKET/KEY`` uses NUN_S3_KEY_ID, NUN_S3_SECRET_KEY and NUN_S3_API_URL; what is not set is
found as boto3 finds it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Callable, Iterator
from typing import IO, Any, Final

from nuntwist.cli.output import CliError, shown, write
from nuntwist.storage.files import DiskFiles, flush_to_disk

STANDARD: Final = "-"
S3: Final = "s3://"
Write = Callable[[bytes], object]


@contextlib.contextmanager
def writing(name: str, force: bool) -> Iterator[Write]:
    """Open a target for writing. It appears only if the ``with`` block ends without an error.

    :param name: a file, ``-`` or an object in S3.
    :param force: whether to replace an existing target.
    :return: a function that takes the next bytes.
    :raise CliError: if it cannot be written.
    """
    if name == STANDARD:
        if sys.stdout is not None and sys.stdout.isatty():
            raise CliError("Standard output is a terminal: name a file, or send it elsewhere.")
        yield write
    elif name.startswith(S3):
        with _object(name) as (client, place), tempfile.TemporaryFile() as file:
            if not force and _exists(client, place):
                raise CliError(f"{name} is there already: --force replaces it.")
            yield file.write
            file.seek(0)
            client.upload_fileobj(file, *place)
    else:
        with file_errors(name):
            yield from _replace_file(os.path.realpath(name), name, force)


def _replace_file(path: str, name: str, force: bool) -> Iterator[Write]:
    _check_free(path, name, force)
    directory, last = os.path.split(path)
    descriptor, temporary = tempfile.mkstemp(".part", f"{last}.", directory)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file.write
            file.flush()
            flush_to_disk(descriptor)
        _check_free(path, name, force)
        os.rename(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
    DiskFiles(directory, create=False).sync_names()


def _check_free(path: str, name: str, force: bool) -> None:
    if os.path.exists(path):
        if not os.path.isfile(path):
            raise CliError(f"{shown(name)} is not a file; - stands for standard output.")
        if not force:
            raise CliError(f"{shown(name)} is there already: --force replaces it.")


@contextlib.contextmanager
def reading(name: str) -> Iterator[IO[bytes]]:
    """Open a source for reading, as a file that can be read more than once.

    :param name: a file, ``-`` or an object in S3.
    :raise CliError: if it cannot be read.
    """
    if name != STANDARD and not name.startswith(S3):
        with file_errors(name), open(name, "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise CliError(f"{shown(name)} is not a file; - stands for standard input.")
            yield file
        return
    with file_errors("a temporary file"), tempfile.TemporaryFile() as file:
        if name != STANDARD:
            with _object(name) as (client, place):
                client.download_fileobj(*place, file)
        elif sys.stdin is None:
            raise CliError("Standard input is closed.")
        else:
            shutil.copyfileobj(sys.stdin.buffer, file)
        file.seek(0)
        yield file


@contextlib.contextmanager
def file_errors(name: str) -> Iterator[None]:
    """Turn an error about a file into a CliError of one sentence."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or str(error)
        raise CliError(f"{shown(name)} cannot be read or written: {reason}.") from None


# -- S3 ----------------------------------------------------------------------------------------


@contextlib.contextmanager
def _object(name: str) -> Iterator[tuple[Any, tuple[str, str]]]:
    """Return a client of boto3, and bucket and key; an error becomes one sentence."""
    bucket, _, key = name.removeprefix(S3).partition("/")
    if not bucket or not key or key.endswith("/"):
        raise CliError(f"{name!r} is not the name of an object, as in s3://bucket/key.")
    url, *credentials = (
        os.environ.get(name, "")
        for name in ("NUN_S3_API_URL", "NUN_S3_KEY_ID", "NUN_S3_SECRET_KEY")
    )
    # This imports boto3, which takes half a second.
    from nuntwist.storage.snapshots.stores import s3

    client = s3.connect(url, credentials[0], credentials[1])
    from boto3.exceptions import Boto3Error
    from botocore.exceptions import BotoCoreError, ClientError

    try:
        with file_errors("a temporary file"):
            yield client, (bucket, key)
    except (ClientError, BotoCoreError, Boto3Error, ValueError) as error:
        raise CliError(f"{name} cannot be read or written: {s3.reason_of(error)}.") from None


def _exists(client: Any, place: tuple[str, str]) -> bool:
    from botocore.exceptions import ClientError

    try:
        client.head_object(Bucket=place[0], Key=place[1])
    except ClientError as error:
        if error.response.get("Error", {}).get("Code") in ("404", "NoSuchKey"):
            return False
        raise
    return True
