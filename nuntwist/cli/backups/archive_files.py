"""Opens the source or target of a backup, export or import: a file, ``-``, or an S3 object.

A file is written under a temporary name and renamed when it is complete, so a failure leaves an
existing file intact. Only its owner may read it, because a backup contains all data and the hashes
of all tokens. Input from a pipe or S3 is copied to a temporary file, because it is read
twice: once to verify it, and once to send it.

``s3://BUCKET/KEY`` uses NUN_S3_KEY_ID, NUN_S3_SECRET_KEY and NUN_S3_API_URL. For those that are not
set, boto3's default configuration applies.
"""

import contextlib
import os
import re
import secrets
import shutil
import stat
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any, Final

# Importing boto3 takes half a second.
lazy from boto3.exceptions import Boto3Error
lazy from botocore.exceptions import BotoCoreError, ClientError

from nuntwist.base.addresses import has_credentials
from nuntwist.base.flushing import sync_directory, write_then_rename
from nuntwist.cli.output import CliError, shown, write
from nuntwist.cli.text_input import STANDARD, standard_input
from nuntwist.storage.archive_format import MAGIC
lazy from nuntwist.storage.snapshots.stores import s3

S3: Final = "s3://"
_NO_CREDENTIALS: Final = "must not contain credentials: set NUN_S3_KEY_ID and NUN_S3_SECRET_KEY."
INCOMPLETE: Final = ".incomplete"
"""The suffix of a backup that lacks something, and so must not replace an earlier one."""
_PACKED: Final = re.compile(r"(\.(7z|age|asc|br|bz2|enc|gpg|gz|lz4|pgp|tar|tgz|xz|zip|zst))+\Z")
"""The suffixes that programs for compression and encryption add to the name of a file."""
Write = Callable[[bytes], object]


def temporary_file() -> IO[bytes]:
    """Open a file without a name, which is deleted when it is closed."""
    return tempfile.TemporaryFile(dir=_scratch_directory())


@contextlib.contextmanager
def temporary_directory(parent: Path | None = None) -> Iterator[Path]:
    """Yield an empty directory, and delete it afterwards.

    :param parent: where to create it, instead of the directory for temporary files.
    """
    with tempfile.TemporaryDirectory(dir=parent or _scratch_directory()) as directory:
        yield Path(directory)


def _scratch_directory() -> str:
    """Return the directory for temporary files. A container may be able to write only its volume.

    :raise CliError: if there is none.
    """
    with contextlib.suppress(FileNotFoundError):
        return tempfile.gettempdir()
    for variable in ("NUN_DBS_DIR", "ACCOUNTS_DATA"):
        if os.access(os.environ.get(variable, ""), os.W_OK):
            return os.environ[variable]
    raise CliError("No temporary directory can be written: set TMPDIR.")


def exists(name: str) -> bool:
    """Whether a file or an object in S3 exists. Raise CliError if S3 fails."""
    if name.startswith(S3):
        with _object(name) as (client, place):
            return _exists(client, place)
    return name != STANDARD and os.path.exists(name)


def remove_incomplete(name: str) -> None:
    """Remove the incomplete backup that the backup ``name`` supersedes, or raise CliError."""
    if name.startswith(S3):
        with _object(name + INCOMPLETE) as (client, (bucket, key)):
            if _exists(client, (bucket, key)):
                client.delete_object(Bucket=bucket, Key=key)
    elif name != STANDARD:
        with file_errors(name + INCOMPLETE), contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.realpath(name) + INCOMPLETE)


def remove_prefix(name: str) -> None:
    """Remove all objects below ``s3://BUCKET/PREFIX``, or raise CliError."""
    with _object(name) as (client, (bucket, prefix)):
        paginator = client.get_paginator("list_objects_v2")
        for listing in paginator.paginate(Bucket=bucket, Prefix=f"{prefix}/"):
            for found in listing.get("Contents", ()):
                client.delete_object(Bucket=bucket, Key=found["Key"])


@contextlib.contextmanager
def writing(name: str, force: bool, suffix: Callable[[], str] = lambda: "") -> Iterator[Write]:
    """Open a target for writing. It is created only if the ``with`` block raises no error.

    :param name: a file, ``-`` or an object in S3.
    :param force: whether to replace an existing target.
    :param suffix: is called when all bytes are written, and returns what to append to the name.
    :return: a function that appends bytes to the target.
    :raise CliError: if it cannot be written.
    """
    if name == STANDARD:
        if sys.stdout is not None and sys.stdout.isatty():
            raise CliError("Standard output is a terminal: name a file, or redirect the output.")
        yield write
        suffix()
    elif name.startswith(S3):
        with _object(name) as (client, place), temporary_file() as file:
            if not force and _exists(client, place):
                raise CliError(f"{name} already exists: --force replaces it.")
            yield file.write
            file.seek(0)
            bucket, key = place
            client.upload_fileobj(file, bucket, key + suffix())
    else:
        with file_errors(name):
            yield from _replace_file(os.path.realpath(name), name, force, suffix)


def _replace_file(path: str, name: str, force: bool, suffix: Callable[[], str]) -> Iterator[Write]:
    def free_target() -> str:
        target = path + suffix()
        _check_free(target, name, force)
        return target

    _check_free(path, name, force)
    with write_then_rename(Path(f"{path}.{secrets.token_hex(4)}.part"), free_target) as file:
        yield file.write
    sync_directory(os.path.dirname(path))


def _check_free(path: str, name: str, force: bool) -> None:
    if os.path.exists(path):
        if not os.path.isfile(path):
            raise CliError(f"{shown(name)} is not a file; - stands for standard output.")
        if not force:
            raise CliError(f"{shown(name)} already exists: --force replaces it.")


@contextlib.contextmanager
def reading(name: str) -> Iterator[IO[bytes]]:
    """Open a source for reading, as a file that can be read more than once.

    :param name: a file, ``-`` or an object in S3.
    :raise CliError: if it cannot be read.
    """
    if name != STANDARD and not name.startswith(S3):
        with file_errors(name), open(name, "rb") as file:
            if not _is_whole_file(file):
                raise CliError(f"{shown(name)} is not a file; - stands for standard input.")
            yield file
        return
    if name == STANDARD and _is_whole_file(standard_input()):
        yield standard_input()
        return
    with file_errors("a temporary file"), temporary_file() as file:
        if name != STANDARD:
            with _object(name) as (client, place):
                client.download_fileobj(*place, file)
        else:
            shutil.copyfileobj(standard_input(), file)
        file.seek(0)
        yield file


def _is_whole_file(file: IO[bytes]) -> bool:
    """Whether a stream is a regular file, of which nothing has been read."""
    with contextlib.suppress(OSError):
        return stat.S_ISREG(os.fstat(file.fileno()).st_mode) and file.tell() == 0
    return False


def archives_beside(name: str) -> Iterator[str]:
    """Yield the names of the other complete archives in the directory or S3 prefix of an archive.
    They are recognised by their first bytes, because a backup may have any name.

    :raise CliError: if the directory or one of its files cannot be read, or if a file is named
        like a compressed or encrypted archive.
    """
    if name.startswith(S3):
        yield from _archives_in_s3(name)
        return
    path = os.path.realpath(name)
    directory = os.path.dirname(path)
    with file_errors(directory):
        others = [os.path.join(directory, other) for other in sorted(os.listdir(directory))]
    for other in others:
        if other != path and os.path.isfile(other) and not other.endswith(".part"):
            with file_errors(other), open(other, "rb") as file:
                start = file.read(len(MAGIC))
            if _is_archive(other, start, name):
                yield other


def _is_archive(name: str, start: bytes, newest: str) -> bool:
    """Whether a file with these first bytes is an archive. Raise CliError if it may contain one.

    :param newest: the name of an archive beside it, whose suffix the others probably share.
    """
    if start == MAGIC:
        return True
    unpacked = _PACKED.sub("", name)
    if unpacked != name and Path(unpacked).suffix in (Path(newest).suffix, ".nun"):
        raise CliError(f"{shown(name)} may be a compressed or encrypted backup that needs them.")
    return False


@contextlib.contextmanager
def file_errors(name: str) -> Iterator[None]:
    """Turn an OSError into a CliError that names the file."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or str(error)
        raise CliError(f"{shown(name)} cannot be read or written: {reason}.") from None


# -- S3 ----------------------------------------------------------------------------------------


def refuse_s3_credentials(name: str) -> None:
    """Raise CliError for a name such as ``s3://KEY:SECRET@BUCKET``, which errors would quote."""
    bucket = name.removeprefix(S3).partition("/")[0]
    if name.startswith(S3) and ":" in bucket and "@" in name:
        raise CliError(f"An s3:// URL {_NO_CREDENTIALS}")


def s3_settings() -> tuple[str, str, str]:
    """Return the URL of the S3 service, the key id and the secret key; each may be empty."""
    get = os.environ.get
    url = get("NUN_S3_API_URL", "")
    if has_credentials(url):
        raise CliError(f"NUN_S3_API_URL {_NO_CREDENTIALS}")
    return url, get("NUN_S3_KEY_ID", ""), get("NUN_S3_SECRET_KEY", "")


def _archives_in_s3(name: str) -> Iterator[str]:
    with _object(name) as (client, (bucket, key)):
        paginator = client.get_paginator("list_objects_v2")
        prefix = key[: key.rfind("/") + 1]
        first_bytes = f"bytes=0-{len(MAGIC) - 1}"
        for listing in paginator.paginate(Bucket=bucket, Prefix=prefix, Delimiter="/"):
            for other in listing.get("Contents", ()):
                if other["Key"] != key and other["Size"]:
                    response = client.get_object(Bucket=bucket, Key=other["Key"], Range=first_bytes)
                    other_name = f"{S3}{bucket}/{other['Key']}"
                    if _is_archive(other_name, response["Body"].read(), name):
                        yield other_name


@contextlib.contextmanager
def _object(name: str) -> Iterator[tuple[Any, tuple[str, str]]]:
    """Yield a boto3 client and the (bucket, key) of an S3 URL; turn S3 errors into CliError."""
    refuse_s3_credentials(name)
    bucket, _, key = name.removeprefix(S3).partition("/")
    if not bucket or not key or key.endswith("/"):
        raise CliError(f"{name!r} is not the name of an object, as in s3://bucket/key.")
    client = s3.connect(*s3_settings())
    try:
        with file_errors("a temporary file"):
            yield client, (bucket, key)
    except (ClientError, BotoCoreError, Boto3Error, ValueError) as error:
        raise CliError(f"{name} cannot be read or written: {s3.reason_of(error)}.") from None


def _exists(client: Any, place: tuple[str, str]) -> bool:
    try:
        client.head_object(Bucket=place[0], Key=place[1])
    except ClientError as error:
        if error.response.get("Error", {}).get("Code") in ("404", "NoSuchKey"):
            return False
        raise
    return True
