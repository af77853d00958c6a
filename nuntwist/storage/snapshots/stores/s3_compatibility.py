"""Handlers for botocore's events, with which one client suits the services that implement S3.

Every S3 client of nuntwist has them, so no caller needs to know how the services differ.
"""

from base64 import b64encode
from functools import partial
from hashlib import md5
from http import HTTPStatus
from typing import Any, Final

CHECKSUMMED_OPERATIONS: Final = ("PutObject", "UploadPart", "DeleteObjects")
RATE_LIMIT_SECONDS: Final = 1.0
"""The delay after the status 429. Cloudflare R2 allows one write a second to a key."""
_PIECE_BYTES: Final = 1 << 20


def register_handlers(client: Any, retries: int) -> None:
    """Add the handlers to a client of boto3.

    :param retries: how often a request is repeated after the status 429.
    """
    events = client.meta.events
    for operation in CHECKSUMMED_OPERATIONS:
        events.register(f"before-call.s3.{operation}", _add_content_md5)
    events.register_first("needs-retry.s3", _retry_without_quotes)
    events.register_first("needs-retry.s3", partial(_retry_after_rate_limit, retries))


def _add_content_md5(params: dict[str, Any], **_: object) -> None:
    """Add the header ``Content-MD5`` to a request, once for all its attempts.

    Amazon requires a checksum in a bucket with Object Lock, and MinIO before 2025 requires this one
    for deletions. Without it, SeaweedFS 4.18 stores the partial body of an interrupted upload.
    """
    body = params["body"]
    checksum = md5(usedforsecurity=False)
    if isinstance(body, bytes):
        checksum.update(body)
    else:
        start = body.tell()
        while piece := body.read(_PIECE_BYTES):
            checksum.update(piece)
        body.seek(start)
    params["headers"]["Content-MD5"] = b64encode(checksum.digest()).decode()


def _retry_without_quotes(request_dict: dict[str, Any], response: Any, **_: object) -> float | None:
    """Repeat a request once with a bare ETag in ``If-Match``, if that condition has failed.

    Ceph and DigitalOcean Spaces match only an ETag without the quotes that HTTP requires. The
    request stays conditional, so after a real conflict it fails again.

    :return: the seconds until the next attempt; None to leave the decision to other handlers.
    """
    headers = request_dict["headers"]
    tag = headers.get("If-Match", "")
    if _status_of(response) != HTTPStatus.PRECONDITION_FAILED or not tag.startswith('"'):
        return None
    headers["If-Match"] = tag.strip('"')
    return 0.0


def _retry_after_rate_limit(
    retries: int, attempts: int, response: Any, **_: object
) -> float | None:
    """Repeat a request after the status 429, which botocore does too early or not at all."""
    is_limited = _status_of(response) == HTTPStatus.TOO_MANY_REQUESTS
    return RATE_LIMIT_SECONDS if is_limited and attempts <= retries else None


def _status_of(response: Any) -> int | None:
    return None if response is None else int(response[0].status_code)
