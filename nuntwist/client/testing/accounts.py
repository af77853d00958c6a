"""Signs tokens as the accounts server does, so that tests need neither Django nor a mailed code."""

import hashlib
import json
import secrets
import threading
from collections.abc import Mapping
from functools import cached_property
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import TYPE_CHECKING, Final, override

lazy import jwt
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

if TYPE_CHECKING:
    from jwt import PyJWK

_ID_LENGTH: Final = 24
_POLL_SECONDS: Final = 0.05


class _KeyServer(TCPServer):
    key_set = b""


class _KeyHandler(BaseHTTPRequestHandler):
    server: _KeyServer
    timeout = 10

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", str(len(self.server.key_set)))
        self.end_headers()
        self.wfile.write(self.server.key_set)

    @override
    def log_message(self, format: str, *arguments: object) -> None:
        """Keep requests out of the output of the tests."""


class FakeAccounts:
    """Issues the tokens of guests and accounts, and serves their public key to a node.

    :ivar url: the value for the node's ``NUN_ACCOUNTS_URL``.
    """

    def __init__(self) -> None:
        self._server = _KeyServer(("127.0.0.1", 0), _KeyHandler)
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(_POLL_SECONDS,), daemon=True
        )

    @cached_property
    def _key(self) -> PyJWK:
        """The signing key. It is generated and served at its first use, since most tests need
        none."""
        key = Ed25519PrivateKey.generate()
        public = jwt.algorithms.OKPAlgorithm.to_jwk(key.public_key(), as_dict=True)
        self._server.key_set = json.dumps({"keys": [public]}).encode()
        self._thread.start()
        return jwt.PyJWK(jwt.algorithms.OKPAlgorithm.to_jwk(key, as_dict=True))

    def token(
        self, database: str, email: str | None, expires: int, profile: Mapping[str, object]
    ) -> str:
        """Return a signed token for the account with the given email address, or for a new guest if
        ``email`` is None.

        :param expires: in seconds since 1970.
        :param profile: the claims ``name`` and ``picture``, if the account has them.
        """
        claims: Mapping[str, object]
        if email is None:
            claims = {"sub": secrets.token_hex(_ID_LENGTH // 2), "guest": True}
        else:
            address = email.lower()
            subject = hashlib.sha256(address.encode()).hexdigest()[:_ID_LENGTH]
            claims = {"sub": subject, "guest": False, "email": address, **profile}
        common = {"iss": f"{self.url}/accounts", "aud": database, "exp": expires}
        return jwt.encode({**claims, **common}, self._key)

    def close(self) -> None:
        """Stop serving the key."""
        if self._thread.is_alive():
            self._server.shutdown()
        self._server.server_close()
