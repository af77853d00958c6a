"""The calls of a ``Database`` that concern files."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from typing import Final, Unpack, override

from msgspec import Raw, json

from nuntwist.client.calls.arguments import checked_methods
from nuntwist.client.calls.options import Timed, WriteOptions, params_of, require_object
from nuntwist.client.driver import Caller, Driver
from nuntwist.client.errors import Forbidden, Invalid, NuntwistError, Timeout
from nuntwist.client.files.reader import AsyncFile, Location, StoredFile
from nuntwist.client.files.source import UploadSource
from nuntwist.client.files.transfer import Transfer
from nuntwist.client.files.uploads import Upload
from nuntwist.client.requests import PendingRequest, Reply, RequestKind
from nuntwist.client.values import decode, encode
from nuntwist.client.values.unset import encode_patch
from nuntwist.client.waiting import AbortCall

RESUME_SECONDS: Final = 60.0
"""The least default timeout once a transfer has begun, so that it outlasts a restart."""


@checked_methods
class FileCalls(Caller):
    """Uploads and downloads files. ``timeout`` applies to each request and to each chunk."""

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver)
        self._uploads: dict[str, Upload] = {}

    async def upload(
        self,
        key: str,
        data: object,
        *,
        value: object = None,
        name: str | None = None,
        type: str | None = None,
        on_progress: Callable[[int, int], object] | None = None,
        **options: Unpack[WriteOptions],
    ) -> str:
        """Upload a file, then store it in the field ``file`` of a key, which keeps its other
        fields. Return the key's version. The upload resumes after a restart or a failover.

        It takes the options of ``merge``, except ``ephemeral``, and creates the key if necessary.
        The timeout applies to each chunk, and is at least 60 seconds by default.

        :param data: bytes, a ``pathlib.Path`` or a binary file object. A seekable file is sent from
            its beginning; any other is first copied to a temporary file.
        :param value: fields to merge into the value, as a dict or a model. They replace the value
            if a visitor may not read the key.
        :param name: the name for downloads; by default that of the path or of the file object.
        :param type: the media type; by default it is guessed from the name.
        :param on_progress: called after each chunk with the bytes that the node has, and the size.
            The first number may go back after a failover.
        :raise Conflict: if this client uploads to the key again, or removes it, meanwhile.
        :raise OSError: if the local file cannot be read.
        """
        if options.get("ephemeral"):
            # A reconnect would write the value again, but a receipt works only once.
            raise Invalid("an upload cannot be ephemeral: use ttl_ms")
        text = encode({} if value is None else value)
        require_object("value", value, text)
        async with self._upload_to(key) as upload:
            if value is not None and (patch := encode_patch(value)) != text:
                # A new key needs the defaults of a model, but they must not replace stored fields.
                with suppress(Forbidden):
                    if (await self._call("get", {"key": key}, options, RequestKind.READ)).version:
                        text = patch
            fields = json.decode(text, type=dict[str, Raw])
            fields.pop("file", None)
            timeout = self._transfer_timeout(options)
            with closing(
                await self._driver.offload(partial(UploadSource, data, name, type))
            ) as source:
                described = params_of({"type": source.type, "name": source.name or None})
                params = {"key": key, "size": source.size, "value": fields, **described}
                request = partial(upload.request_ticket, params)
                ticket = await self._driver.wait(request, self._timeout(options))
                transfer = Transfer(self._driver, timeout, ticket.chunk_bytes, upload.check)
                receipt = await transfer.upload(ticket.url, source, on_progress)
            text = encode({**fields, "file": {"receipt": receipt, "merge": True}})
            params = {"key": key, "value": text, **params_of(options)}
            written = await self._driver.wait(partial(upload.write, params), timeout)
            return written.version or ""

    @asynccontextmanager
    async def _upload_to(self, key: str) -> AsyncIterator[Upload]:
        upload = Upload(self._driver, self._uploads, key)
        try:
            await self._in_backend(upload.begin)
            yield upload
        except GeneratorExit:
            # A coroutine that is being destroyed cannot wait.
            raise
        except BaseException:
            with suppress(NuntwistError):
                await self._in_backend(upload.cancel)
            raise

    async def _in_backend(self, action: Callable[[], None]) -> None:
        def start(reply: Reply) -> AbortCall:
            action()
            reply(None)
            return partial(Timeout, "")

        await self._driver.wait(start, None)

    @override
    def _submit(self, request: PendingRequest) -> AbortCall:
        if self._uploads:
            for upload in tuple(self._uploads.values()):
                if any(map(upload.is_superseded_by, request.operations)):
                    upload.cancel()
        return self._backend.submit(request)

    async def open_file(self, key: str, **options: Unpack[Timed]) -> AsyncFile:
        """Open the file of a key for reading. Its bytes are downloaded as they are read.

        :raise NotFound: if the key has no file.
        """
        locate = partial(self._locate_file, key, options)
        location = await locate()
        transfer = Transfer(self._driver, self._transfer_timeout(options))
        return AsyncFile(transfer, location, locate)

    async def file_url(self, key: str, **options: Unpack[Timed]) -> str:
        """Return a URL from which anyone can download the file of a key, for one to two hours.
        Inside a node, which does not know its public address, it is a path.

        :raise NotFound: if the key has no file.
        """
        location = await self._locate_file(key, options)
        return self._backend.base_url + location.path

    async def _locate_file(self, key: str, options: Timed) -> Location:
        response = await self._call("file_url", {"key": key}, options, RequestKind.READ)
        return Location(response.url, decode(key, response.file, StoredFile), response.checksum)

    def _transfer_timeout(self, options: Timed) -> float | None:
        return options.get("timeout", max(self._backend.timeout or 0.0, RESUME_SECONDS))
