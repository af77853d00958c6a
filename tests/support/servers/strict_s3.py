"""moto's S3 server, with the quirks of the real services that nuntwist supports.

It always refuses a quoted ETag in ``If-Match``, as Ceph and DigitalOcean Spaces do. It also refuses
uploads and deletions without ``Content-MD5``, as a bucket with Object Lock and MinIO before 2025
do. A test can turn on the other quirks.
"""

from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from hashlib import md5
from io import BytesIO
from threading import Thread
from typing import Any

from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import WSGIRequestHandler, make_server

from nuntwist.storage.snapshots.stores.s3 import connect

BUCKET = "snapshots"
Fault = Callable[[Request], Response | None]


def error(status: int, code: str, message: str = "") -> Response:
    return Response(f"<Error><Code>{code}</Code><Message>{message}</Message></Error>", status)


def refuse_writes(status: int, code: str, message: str = "") -> Fault:
    """Return a fault that fails each PUT."""
    return lambda request: error(status, code, message) if request.method == "PUT" else None


def refuse_deletions(code: str) -> Fault:
    """Return a fault for which DeleteObjects has the status 200, and an error for a key."""
    result = f"<DeleteResult><Error><Key>k</Key><Code>{code}</Code></Error></DeleteResult>"
    return lambda request: Response(result) if "delete" in request.args else None


class StrictS3:
    """The WSGI application.

    :ivar client: a client of the running server.
    :ivar fault: may respond in place of the server.
    :ivar ignores_conditions: whether every write succeeds, as in Google Cloud Storage.
    :ivar writes: counts the PUTs by path and part number. Cloudflare R2 allows one a second.
    """

    def __init__(self) -> None:
        self._moto = DomainDispatcherApplication(create_backend_app)
        self.client: Any = None
        self.fault: Fault | None = None
        self.ignores_conditions = False
        self.writes: Counter[tuple[str, str | None]] = Counter()

    def reset(self) -> None:
        """Undo what a test has turned on or counted."""
        self.fault = None
        self.ignores_conditions = False
        self.writes.clear()

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Any:
        request = Request(environ)
        environ["wsgi.input"] = BytesIO(request.get_data())
        if self.ignores_conditions:
            environ.pop("HTTP_IF_MATCH", None)
            environ.pop("HTTP_IF_NONE_MATCH", None)
        refusal = (self.fault and self.fault(request)) or _refusal_of(request)
        if refusal is not None:
            return refusal(environ, start_response)
        if tag := environ.get("HTTP_IF_MATCH"):
            environ["HTTP_IF_MATCH"] = f'"{tag}"'
        if request.method == "PUT":
            self.writes[request.path, request.args.get("partNumber")] += 1
        return self._moto(environ, start_response)


def _refusal_of(request: Request) -> Response | None:
    is_upload = request.method == "PUT" and "/" in request.path.strip("/")
    if is_upload or "delete" in request.args:
        digest = b64encode(md5(request.get_data(), usedforsecurity=False).digest()).decode()
        if request.headers.get("Content-MD5") != digest:
            return error(400, "MissingContentMD5", "The header is missing or wrong.")
    if '"' in request.headers.get("If-Match", ""):
        return error(412, "PreconditionFailed")
    return None


class _QuietHandler(WSGIRequestHandler):
    def log(self, *_: Any) -> None:
        pass


@contextmanager
def running() -> Iterator[StrictS3]:
    """Run a server on a free port of the loopback interface, with the bucket ``BUCKET``."""
    service = StrictS3()
    server = make_server("127.0.0.1", 0, service, threaded=True, request_handler=_QuietHandler)
    thread = Thread(target=server.serve_forever, daemon=True)
    thread.start()
    try:
        url = f"http://127.0.0.1:{server.port}"
        with closing(connect(url, "key-id", "secret", inflight=4, retries=1)) as service.client:
            service.client.create_bucket(Bucket=BUCKET)
            yield service
    finally:
        server.shutdown()
        thread.join()
