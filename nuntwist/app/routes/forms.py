"""Parses query strings and forms, with memory in proportion to their size."""

import re
from binascii import unhexlify
from collections.abc import Iterator
from io import BytesIO
from typing import Final, NamedTuple

from werkzeug.datastructures import FileStorage
from werkzeug.exceptions import RequestEntityTooLarge
from werkzeug.http import parse_options_header
from werkzeug.sansio import multipart

from nuntwist.core.operations.refused import Refused

MAX_FIELDS: Final = 1_000
"""The maximum number of fields in a query string or a form, including files."""
MAX_BUFFERED: Final = 32 << 10
"""The bytes that the multipart decoder may buffer, which limits the headers of a part."""
MAX_BOUNDARY: Final = 200
"""RFC 2046 allows 70 characters. Werkzeug compiles each boundary into regular expressions, which
is slow for a long one."""
_CHUNK: Final = MAX_BUFFERED // 2
_CHARSETS: Final = ("iso-8859-1", "windows-1252")
"""The encodings besides UTF-8 that a part may declare. Some other codecs take quadratic time."""
_ESCAPES: Final = re.compile(rb"(?:%[0-9A-Fa-f]{2}){1,256}")


class Form(NamedTuple):
    """The fields and the files of a body, with their names."""

    fields: list[tuple[str, str]]
    files: list[tuple[str, FileStorage]]


def parse_form(body: bytes, content_type: str) -> Form:
    """Parse a body as multipart if its content type says so, and otherwise as URL-encoded.

    :raise Refused: if it is malformed, or exceeds a limit.
    """
    media_type, options = parse_options_header(content_type)
    if media_type.lower() != "multipart/form-data":
        return Form(parse_urlencoded(body, "field"), [])
    if len(options.get("boundary", "")) > MAX_BOUNDARY:
        raise Refused(f"the boundary of a form may have {MAX_BOUNDARY} characters")
    try:
        return _parse_multipart(body, options["boundary"].encode("ascii"))
    except RequestEntityTooLarge:
        raise Refused(f"a form may have {MAX_FIELDS:,} parts, each with short headers") from None
    except KeyError, ValueError:
        raise Refused("the body is not valid multipart/form-data") from None


def parse_urlencoded(text: bytes, kind: str) -> list[tuple[str, str]]:
    """Return the names and values in a query string or a URL-encoded form.

    :param kind: what an error calls a field.
    :raise Refused: if there are too many.
    """
    if text.count(b"&") >= MAX_FIELDS:
        raise Refused(f"a request may have {MAX_FIELDS:,} {kind}s")
    fields = (field.partition(b"=") for field in text.replace(b"+", b" ").split(b"&") if field)
    return [(_unquote(name), _unquote(value)) for name, _, value in fields]


def _unquote(text: bytes) -> str:
    # Werkzeug leaves this to urllib, which needs up to 200 bytes of memory for each percent sign.
    decoded = bytearray()
    position = 0
    for escapes in _ESCAPES.finditer(text):
        decoded += text[position : escapes.start()]
        decoded += unhexlify(escapes[0].replace(b"%", b""))
        position = escapes.end()
    decoded += text[position:]
    return decoded.decode(errors="replace")


def _parse_multipart(body: bytes, boundary: bytes) -> Form:
    # Werkzeug's FormDataParser has one limit for the headers of a part and for the value of a
    # field. A field may be a whole e-mail, but parsed headers take 30 times their size.
    form = Form([], [])
    for event in _events_of(body, boundary):
        if isinstance(event, multipart.Field | multipart.File):
            part = event
            content = BytesIO()
        elif isinstance(event, multipart.Data):
            content.write(event.data)
            if not event.more_data:
                _add_part(form, part, content)
    return form


def _events_of(body: bytes, boundary: bytes) -> Iterator[multipart.Event]:
    decoder = multipart.MultipartDecoder(boundary, MAX_BUFFERED, max_parts=MAX_FIELDS)
    stream = BytesIO(body)
    while not isinstance(event := decoder.next_event(), multipart.Epilogue):
        if isinstance(event, multipart.NeedData):
            decoder.receive_data(stream.read(_CHUNK) or None)
        else:
            yield event


def _add_part(form: Form, part: multipart.Field | multipart.File, content: BytesIO) -> None:
    name = part.name or ""
    content_type = part.headers.get("content-type")
    content.seek(0)
    if isinstance(part, multipart.File):
        form.files.append((name, FileStorage(content, part.filename, name, content_type)))
        return
    charset = parse_options_header(content_type)[1].get("charset", "").lower()
    text = content.read().decode(charset if charset in _CHARSETS else "utf-8", "replace")
    form.fields.append((name, text))
