"""A plugin that stores a file in S3 for each key below ``files/``. README.md says how to use it.

Its commands sign URLs, so the bytes never pass through the node. The commands run with the caller's
rights, so all rules of the key apply. Its listener deletes the objects that no key names any more.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
from collections.abc import Callable
from functools import cached_property
from itertools import islice
from typing import Any, NamedTuple

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from twisted.internet.threads import deferToThread
from twisted.plugin import IPlugin
from zope.interface import implementer

from nuntwist import LocalDatabase
from nuntwist.errors import CommandError, Error, ErrorKind, StartError
from nuntwist.interfaces import IChangeListener, ICommandProvider
from nuntwist.plugins import Changes, Command, CommandContext, Refused

SITE = "[a-z0-9-]{1,32}"
SHOWN_TYPES = ("image/png", "image/jpeg", "image/gif", "image/webp", "image/avif")
"""Other types are served as plain bytes, because HTML and SVG could run scripts."""
MAX_SWEPT = 100_000
"""The maximum number of objects that one sweep deletes."""
MAX_DELETED = 1_000
"""The maximum number of objects that S3 deletes in one request."""
NO_COPY = {"x-amz-copy-source-if-match": "none"}
"""A signed condition that no object meets. Unlike Amazon, SeaweedFS obeys an unsigned
``x-amz-copy-source``, with which an upload URL could copy any object that the node may read."""


class Settings(NamedTuple):
    """The ``UPLOADS_…`` variables, the client for S3, and the further headers that it signs."""

    database: str
    site: str
    bucket: str
    max_bytes: int
    seconds: int
    s3: Any
    headers: dict[str, str]


def read_settings() -> Settings:
    """Read the environment, or raise StartError."""
    needed = ["UPLOADS_DATABASE", "UPLOADS_SITE", "UPLOADS_BUCKET"]
    needed += ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
    if missing := [name for name in needed if not os.environ.get(name)]:
        raise StartError(f"Set {', '.join(missing)} for the plugin uploads.")
    database, site, bucket, key_id, secret = (os.environ[name] for name in needed)
    if not re.fullmatch(SITE, site):
        raise StartError("UPLOADS_SITE must have up to 32 lower-case letters, digits and hyphens.")
    numbers = (
        os.environ.get("UPLOADS_MAX_BYTES", "10000000"),
        os.environ.get("UPLOADS_SECONDS", "600"),
    )
    if not all(number.isdecimal() and int(number) for number in numbers):
        raise StartError("UPLOADS_MAX_BYTES and UPLOADS_SECONDS must be whole numbers above 0.")
    config = Config(
        signature_version="s3v4",
        connect_timeout=5,
        read_timeout=10,
        # The node repeats a listener's failed call.
        retries={"total_max_attempts": 1},
        request_checksum_calculation="when_required",
    )
    token = os.environ.get("AWS_SESSION_TOKEN") or None
    try:
        # With fixed credentials, signing needs no request. Those of a role would be renewed in the
        # middle of a command, while every client waits.
        session = boto3.Session(key_id, secret, token, os.environ.get("AWS_REGION") or None)
        s3 = session.client("s3", config=config)
        headers = NO_COPY
        if s3.meta.endpoint_url.endswith(".amazonaws.com"):
            # Otherwise URLs name the global endpoint, whose redirects fail in a browser.
            config = config.merge(Config(s3={"addressing_style": "virtual"}))
            s3 = session.client("s3", config=config)
            headers = {}
    except (BotoCoreError, ValueError) as error:
        raise StartError(f"boto3 refuses the AWS_… variables ({type(error).__name__}).") from None

    def add_headers(request: Any, **_: Any) -> None:
        for name, value in headers.items():
            request.headers[name] = value

    s3.meta.events.register("before-sign.s3.PutObject", add_headers)
    return Settings(database, site, bucket, int(numbers[0]), int(numbers[1]), s3, headers)


@implementer(IPlugin, ICommandProvider, IChangeListener)
class Uploads:
    """The plugin. It reads its settings on first use, so only a node that runs it needs them."""

    name = "uploads"
    patterns = ("files/*", "uploads/*")
    primary_only = True

    def __init__(self, in_thread: Callable[..., Any] = deferToThread) -> None:
        self.commands = [
            Command("upload", self.upload, "w", "Creates the key of a file, and signs its upload."),
            Command("upload-done", self.done, "w", "Keeps a file that has been uploaded."),
            Command("download", self.download, "r", "Signs the download of a file."),
        ]
        self._in_thread = in_thread
        self._folder = ""
        self._mark = ""
        self._is_used = False
        self._objects: dict[str, str] = {}
        self._suspects: set[str] = set()

    @cached_property
    def settings(self) -> Settings:
        return read_settings()

    @property
    def database(self) -> str:
        return self.settings.database

    # -- the commands --------------------------------------------------------------------------

    def upload(self, context: CommandContext, key: str, file: Any) -> dict[str, Any]:
        self._check_key(context, key)
        context.require("create", key)
        size = file.get("size") if isinstance(file, dict) else None
        if type(size) is not int or not isinstance(file.get("type"), str):
            raise Refused("a file needs a size in bytes and a type")
        if not 0 < size <= self.settings.max_bytes:
            raise Refused(f"a file must have 1 to {self.settings.max_bytes} bytes")
        if not self._folder:
            # The listener starts a moment after the node has become primary. Clients retry.
            raise CommandError(Error(ErrorKind.UNAVAILABLE, b"uploads are starting", retry=True))
        file = {**file, "object": f"{self._folder}/{secrets.token_hex(16)}", "ready": False}
        self._is_used = True
        context.set(key, file, ttl_ms=self.settings.seconds * 1000)
        kind = file["type"] if file["type"] in SHOWN_TYPES else "application/octet-stream"
        # If-None-Match keeps the URL from replacing the file after others have seen it.
        signed = {"ContentLength": size, "ContentType": kind, "IfNoneMatch": "*"}
        url = self._sign("put_object", Key=self._object(key, file), **signed)
        headers = {"Content-Type": kind, "If-None-Match": "*", **self.settings.headers}
        return {"url": url, "headers": headers}

    def done(self, context: CommandContext, key: str, _: Any) -> None:
        file = self._file(context, key)
        if not file.get("ready"):
            context.set(key, {**file, "ready": True})

    def download(self, context: CommandContext, key: str, _: Any) -> str:
        file = self._file(context, key)
        if not file.get("ready"):
            raise Refused("the upload is not finished", "not_found")
        return self._sign("get_object", Key=self._object(key, file))

    def _check_key(self, context: CommandContext, key: str) -> None:
        # The listener sees no other keys, so the sweep would delete their objects.
        if context.database != self.database or not key.startswith("files/"):
            raise Refused(f"files have keys below files/ in the database {self.database}")

    def _file(self, context: CommandContext, key: str) -> Any:
        self._check_key(context, key)
        if self._object(key, file := context.get(key)) is None:
            raise Refused("there is no such file", "not_found")
        return file

    def _object(self, key: str, file: Any) -> str | None:
        """Return the name of the object of a key's value; None if the value names none.

        The name ends in a hash of the key, so a forged value cannot reach another key's object.
        """
        given = file.get("object") if isinstance(file, dict) else None
        if not (
            isinstance(given, str) and re.fullmatch(SITE + "/[0-9a-f]{16}/[0-9a-f]{32}", given)
        ):
            return None
        return given + "-" + hashlib.sha256(f"{self.database} {key}".encode()).hexdigest()

    def _sign(self, method: str, **params: Any) -> Any:
        params["Bucket"] = self.settings.bucket
        return self.settings.s3.generate_presigned_url(method, params, self.settings.seconds)

    # -- the listener --------------------------------------------------------------------------

    def position(self, db: LocalDatabase) -> None:
        """Begin with all keys, because the sweep must know every object that is in use."""

    async def changed(self, db: LocalDatabase, changes: Changes) -> None:
        site = self.settings.site
        if changes.reset:
            # A new database gets a new folder, so its sweep spares the files of a lost one.
            stored = changes.values.get(f"uploads/{site}/folder")
            self._folder = stored or f"{site}/{secrets.token_hex(8)}"
            self._is_used = bool(stored)
            self._objects = {}
            self._suspects = set()
            self._mark = ""
        # An object of a linked site is left to that site, which may know more about its key.
        names = {key: self._object(key, file) or "" for key, file in changes.values.items()}
        own = {key: name for key, name in names.items() if name.startswith(f"{site}/")}
        keys = [key for key in (*changes.values, *changes.removed) if key in self._objects]
        await self._delete({self._objects[key] for key in keys} - set(own.values()))
        for key in keys:
            del self._objects[key]
        self._objects |= own
        # Write nothing before the first upload, because only an empty database can join a link.
        if self._is_used:
            await self._sweep(db, changes)

    async def _sweep(self, db: LocalDatabase, changes: Changes) -> None:
        """Delete the objects that arrived after their key was removed, or that a failover orphaned.

        When the key ``timer`` expires, list the objects without a key, and set ``timer`` again.
        Delete them only when that write comes back as committed: by then the listener has every
        key that is older than the listing. A deposed primary never gets that far.
        """
        keys = f"uploads/{self.settings.site}"
        timer = f"{keys}/timer"
        if not self._mark:
            await db.set(f"{keys}/folder", self._folder)
        elif timer in changes.removed:
            self._suspects = await self._ask(self._unused, set(self._objects.values()))
        else:
            if changes.values.get(timer) == self._mark:
                await self._delete(self._suspects.difference(self._objects.values()))
            return
        await db.set(timer, mark := secrets.token_hex(8), ttl_ms=self.settings.seconds * 1000)
        self._mark = mark

    def _unused(self, used: set[str]) -> set[str]:
        lister = self.settings.s3.get_paginator("list_objects_v2")
        pages = lister.paginate(Bucket=self.settings.bucket, Prefix=f"{self._folder}/")
        names = (item["Key"] for page in pages for item in page.get("Contents", ()))
        return set(islice((name for name in names if name not in used), MAX_SWEPT))

    async def _delete(self, names: set[str]) -> None:
        """Delete objects in batches, because visitors can name thousands that do not exist."""
        objects = [{"Key": name} for name in names]
        for start in range(0, len(objects), MAX_DELETED):
            response = await self._ask(
                self.settings.s3.delete_objects,
                Bucket=self.settings.bucket,
                Delete={"Objects": objects[start : start + MAX_DELETED], "Quiet": True},
            )
            # S3 responds with the status 200 even if it has failed to delete an object.
            if errors := response.get("Errors"):
                raise Refused(f"S3 has failed ({errors[0].get('Code')})")

    async def _ask(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Run a function that waits for S3 in a thread."""
        try:
            return await self._in_thread(function, *arguments, **named)
        except (BotoCoreError, ClientError) as error:
            # The text of an error can contain the id of the credentials, so log only its kind.
            kind = error.response["Error"].get("Code") if isinstance(error, ClientError) else None
            raise Refused(f"S3 has failed ({kind or type(error).__name__})") from None
