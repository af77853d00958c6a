"""OpenID providers in memory, their tokens, and a node that trusts them."""

import json
from functools import cache
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from twisted.internet.defer import Deferred, fail, succeed

from nuntwist.model.access.tokens.openid import FetchError
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.inputs.jwts import signing_key
from tests.support.memory_nodes.rules import QA, Site
from tests.support.memory_nodes.signed_tokens import NOW

ISSUER = "https://acme.example/"
DISCOVERY, JWKS = ISSUER + ".well-known/openid-configuration", ISSUER + "keys"
RULES = f"""{QA}
[auth.providers.acme]
issuer = "{ISSUER}"
audience = "qa"
roles.moderator = {{ claim = ["app", "staff"], has = true }}
[auth.providers.other]
issuer = "https://other.example"
audience = "qa"
"""


@cache
def private(name: str) -> Any:
    if name.startswith("rsa"):
        return rsa.generate_private_key(65537, 1024 if name == "rsa-short" else 2048)
    if name == "ed":
        return ed25519.Ed25519PrivateKey.generate()
    return ec.generate_private_key(ec.SECP384R1() if name == "p384" else ec.SECP256R1())


def jwk(name: str, **more: Any) -> dict[str, Any]:
    algorithm = "RS256" if name.startswith("rsa") else "EdDSA" if name == "ed" else "ES256"
    public = jwt.get_algorithm_by_name(algorithm).to_jwk(private(name).public_key(), as_dict=True)
    return {**public, "kid": name, **more}


def token(key: str = "a", algorithm: str = "ES256", kid: str = "", **more: Any) -> str:
    claims = {"iss": ISSUER, "aud": "qa", "sub": "ann", "exp": NOW + 9000} | more
    payload = json.dumps({name: one for name, one in claims.items() if one is not None})
    signer = signing_key(private(key), algorithm)
    return jwt.PyJWS().encode(payload.encode(), signer, headers={"kid": kid or key})


class Web:
    """Serves the providers' discovery documents and keys.

    While ``held`` is a list, requests to ``ISSUER`` wait until :meth:`release` is called.
    """

    def __init__(self) -> None:
        self.documents: dict[str, Any] = {}
        self.asked: list[str] = []
        self.held: list[Deferred[None]] | None = None
        self.publish(ISSUER, jwk("a"))
        self.publish("https://other.example", jwk("o"))

    def publish(self, issuer: str, *keys: Any) -> None:
        base = issuer.removesuffix("/")
        discovery = {"issuer": issuer, "jwks_uri": base + "/keys"}
        self.documents[base + "/.well-known/openid-configuration"] = discovery
        self.documents[base + "/keys"] = {"keys": keys}

    def fetch(self, url: str) -> Deferred[bytes]:
        self.asked.append(url)
        if self.held is not None and url.startswith(ISSUER):
            self.held.append(Deferred())
            return self.held[-1].addCallback(lambda _: json.dumps(self.documents[url]).encode())
        if url not in self.documents:
            return fail(FetchError("it is down"))
        return succeed(json.dumps(self.documents[url]).encode())

    def release(self) -> None:
        held, self.held = self.held or [], None
        for one in held:
            one.callback(None)


class Scene(Site):
    def __init__(self, rules: str = RULES) -> None:
        self.web = Web()
        super().__init__(rules, MemoryNode(fetch=self.web.fetch))
        self.counters, self.advance = self.node.core.counters, self.node.clock.advance

    def login(self, text: str) -> Any:
        return self.node.page().call("login", database="d", token=text)

    def waiting(self, text: str) -> PageConnection:
        page = self.node.page()
        assert page.call("login", database="d", token=text) is None
        return page
