"""The NATS JetStream engine on real servers: conformance, settings, authentication, failover."""

import base64
import json
import os
import ssl
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import nkeys
import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import reactor
from twisted.internet.task import deferLater

from nuntwist.cluster.shared_log import nats
from nuntwist.cluster.shared_log.kinds import open_engine
from nuntwist.errors import EngineUnavailable, StartError
from nuntwist.interfaces import Engine
from nuntwist.testing.conformance.shared_log import SharedLogConformance, fill, read_all
from tests.support.browsers.domain import served
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import LIMIT
from tests.support.servers.nats import (
    NatsServer,
    cluster,
    leader_of,
    single,
    unchecked_url_of,
    url_of,
    wait_until_healthy,
)

SECRET = "s3cret"


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[NatsServer]]:
    with cluster(tmp_path_factory.mktemp("three")) as servers:
        yield servers


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    with single(tmp_path_factory.mktemp("one")) as server:
        yield server


def opened(url: str, name: str = "shop") -> closing[Engine]:
    return closing(open_engine(url, name, reactor))


def refusal(url: str, name: str = "shop") -> str:
    with pytest.raises(StartError) as caught, opened(url, name):
        pass
    assert SECRET not in str(caught.value)
    return str(caught.value)


async def works(url: str) -> None:
    with opened(url) as engine:
        assert SECRET not in f"{engine.description} {engine.warnings}"
        await fill(engine.entries, b"a", b"b")
        await engine.entries.trim(2)
        assert await read_all(engine.entries) == [(2, b"b")]


class TestOnThreeServers(SharedLogConformance):
    reactor = reactor

    @pytest.fixture(autouse=True)
    def _servers(self, three: list[NatsServer]) -> None:
        self.ports = [server.port for server in three]

    def open(self, set_name: str) -> Engine:
        # Rotate the ports, so that each connection tries a different server first.
        self.ports = [*self.ports[1:], self.ports[0]]
        return open_engine(unchecked_url_of(*self.ports), set_name, reactor)


class TestOnOneServer(SharedLogConformance):
    reactor = reactor

    @pytest.fixture(autouse=True)
    def _server(self, one: NatsServer) -> None:
        self.url = url_of(one.port)

    def open(self, set_name: str) -> Engine:
        return open_engine(self.url, set_name, reactor)


def test_only_a_cluster_with_verified_settings_causes_no_warning(
    one: NatsServer, three: list[NatsServer]
) -> None:
    url, monitors = url_of(three[0].port), ",".join(server.monitor for server in three)
    for given, wanted in (
        (f"{url}?monitor={monitors}", None),
        (f"{url}?monitor=none", None),
        (url, "are not checked"),
        (f"{url}?monitor=http://127.0.0.1:1", "does not report its settings"),
        (f"{url_of(one.port)}?monitor={one.monitor}", "single NATS server"),
    ):
        with opened(given) as engine:
            assert [wanted in text for text in engine.warnings] == ([True] if wanted else [])


def test_only_a_new_replica_set_on_a_cluster_needs_monitors_that_respond(
    one: NatsServer, three: list[NatsServer], free_port: int
) -> None:
    url = url_of(three[0].port)
    unchecked = [url, f"{url}?monitor={three[0].monitor},http://127.0.0.1:{free_port}"]
    for given in unchecked:
        assert refusal(given, "new").startswith("A new replica set needs ?monitor=")
    for given in (f"{url}?monitor=none", *unchecked, url_of(one.port)):
        with opened(given, "new"):
            pass


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("num_replicas", 1),
        ("storage", "memory"),
        ("discard", "old"),
        ("retention", "interest"),
        ("max_age", 3600 * 10**9),
        ("max_msgs_per_subject", 5),
        ("max_msg_size", 1000),
        ("deny_purge", True),
        ("republish", None),
    ],
)
def test_a_stream_with_an_unsafe_setting_is_refused(
    three: list[NatsServer], name: str, value: object
) -> None:
    stream, subject = f"nuntwist_{name}_entries", f"nuntwist.{name}.append.entries"
    config = {"name": stream, "subjects": [subject], "discard": "new", "allow_direct": True}
    config |= {"republish": {"src": subject, "dest": f"nuntwist.{name}.new.entries"}}
    three[0].ask(f"$JS.API.STREAM.CREATE.{stream}", {**config, "num_replicas": 3, name: value})
    named = refusal(url_of(three[0].port), name).partition("unsafe settings: ")[2]
    assert named.startswith(f"{name} ")
    assert ";" not in named


def test_a_server_with_unsafe_settings_is_refused(tmp_path: Path) -> None:
    with single(tmp_path, "max_payload: 65536", sync="2m") as server:
        assert "max_payload is 65536" in refusal(url_of(server.port))
        assert "sync_interval" in refusal(f"{url_of(server.port)}?monitor={server.monitor}")


def test_the_settings_are_checked_on_a_monitoring_port_with_a_private_authority(
    one: NatsServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = Authority(tmp_path / "ca", has_key_usage=False)
    key, cert = authority.issue(tmp_path / "server")
    monkeypatch.setenv("SSL_CERT_FILE", str(authority.file))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)

    class Monitor(BaseHTTPRequestHandler):
        def setup(self) -> None:
            self.request = context.wrap_socket(self.request, server_side=True)
            super().setup()

        def do_GET(self) -> None:
            self.send_response(200)
            body = b'{"jetstream": {"config": {"sync_always": false}}}'
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with served(Monitor) as address:
        assert "does not sync" in refusal(f"{url_of(one.port)}?monitor=https://{address}")


def test_an_old_server_is_refused(one: NatsServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nats, "OLDEST_SERVER", (99, 0))
    assert "99.0 or later is needed" in refusal(url_of(one.port))


@pytest.mark.parametrize(
    ("url", "said"),
    [
        (f"nats://me:{SECRET}@127.0.0.1:1", "nats://127.0.0.1:1: "),
        ("nats://", "must look like"),
        (f"nats://me:{SECRET}", "must look like"),
        (f"nats://me:{SECRET}?x@host", "must look like"),
        (f"nats://me:1?{SECRET}@host", "must look like"),
        (f"nats://{SECRET}@one,nats://{SECRET}@two", "must look like"),
        ("nats://host?ca=ca.pem", "must look like"),
        ("nats://host?monitor=file:///etc", "must look like"),
        ("nats://host?monitor=none,http://host", "must look like"),
        (f"tls://host?ca=/{SECRET}", "No such file"),
        (f"nats://host?creds=/{SECRET}", "No such file"),
    ],
)
def test_a_url_that_cannot_be_used_is_refused_without_its_secret(url: str, said: str) -> None:
    assert said in refusal(url)


@ensureDeferred
async def test_only_the_correct_password_authenticates(tmp_path: Path) -> None:
    with single(tmp_path, f'authorization {{ user: me, password: "{SECRET}@/?" }}') as server:
        await works(f"nats://me:{SECRET}%40%2F%3F@127.0.0.1:1,127.0.0.1:{server.port}")
        assert "Authorization Violation" in refusal(f"nats://me:{SECRET}@127.0.0.1:{server.port}")


@ensureDeferred
async def test_only_the_correct_token_authenticates(tmp_path: Path) -> None:
    with single(tmp_path, f"authorization {{ token: {SECRET} }}") as server:
        await works(f"nats://{SECRET}@127.0.0.1:{server.port}")
        assert "Authorization Violation" in refusal(f"nats://{SECRET}2@127.0.0.1:{server.port}")


def test_a_missing_permission_is_named(tmp_path: Path) -> None:
    user = f'{{ user: me, password: {SECRET}, permissions: {{ publish: "other" }} }}'
    with single(tmp_path, f"authorization {{ users: [{user}] }}") as server:
        output = refusal(f"nats://me:{SECRET}@127.0.0.1:{server.port}")
    assert "$js.api.stream.info.nuntwist_shop_entries" in output.lower()


def _key(kind: int) -> Any:
    return nkeys.from_seed(nkeys.encode_seed(os.urandom(32), kind))


def _jwt(issuer: Any, subject: Any, **claims: object) -> str:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    names = {"iss": issuer.public_key.decode(), "sub": subject.public_key.decode()}
    parts = {"typ": "JWT", "alg": "ed25519-nkey"}, {**names, "nats": {"version": 2, **claims}}
    signed = ".".join(encode(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{encode(issuer.sign(signed.encode()))}"


@ensureDeferred
async def test_only_a_valid_credentials_file_authenticates(tmp_path: Path) -> None:
    operator, user = _key(nkeys.PREFIX_BYTE_OPERATOR), _key(nkeys.PREFIX_BYTE_USER)
    system, account = _key(nkeys.PREFIX_BYTE_ACCOUNT), _key(nkeys.PREFIX_BYTE_ACCOUNT)
    free = dict.fromkeys(("subs", "data", "payload"), -1)
    limits = free | dict.fromkeys(("conn", "disk_storage", "streams"), -1)
    settings = f"""
        operator: {_jwt(operator, operator, type="operator")}
        system_account: {system.public_key.decode()}
        resolver: MEMORY
        resolver_preload {{
            {system.public_key.decode()}: {_jwt(operator, system, type="account")}
            {account.public_key.decode()}: {_jwt(operator, account, type="account", limits=limits)}
        }}"""
    file = tmp_path / "user.creds"
    file.write_text(
        f"-----BEGIN NATS USER JWT-----\n{_jwt(account, user, type='user', **free)}\n"
        "------END NATS USER JWT------\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{user.seed.decode()}\n------END USER NKEY SEED------\n"
    )
    with single(tmp_path, settings) as server:
        await works(f"{url_of(server.port)}?creds={file}")
        assert "Authorization Violation" in refusal(url_of(server.port))
        file.write_text(file.read_text(), newline="\r\n")
        assert "CRLF" in refusal(f"{url_of(server.port)}?creds={file}")
        file.write_text(SECRET)
        assert "creds" in refusal(f"{url_of(server.port)}?creds={file}")


@ensureDeferred
async def test_tls_verifies_both_sides(tmp_path: Path, one: NatsServer) -> None:
    authority = Authority(tmp_path / "ca", has_key_usage=False)
    stranger = Authority(tmp_path / "other", "other")
    key, cert = authority.issue(tmp_path / "server")
    files = f'cert_file: "{cert}", key_file: "{key}", ca_file: "{authority.file}"'
    mine = "key={}&cert={}".format(*authority.issue(tmp_path / "client"))
    with single(tmp_path, f"tls {{ {files}, verify: true }}") as server:
        url = f"tls://127.0.0.1:{server.port}"
        await works(f"{url}?ca={authority.file}&{mine}")
        assert "certificate verify failed" in refusal(f"{url}?ca={stranger.file}&{mine}")
        assert "No NATS server" in refusal(f"{url}?ca={authority.file}")
    # A tls:// URL never falls back to plain text when the server does not offer TLS.
    assert "secure connection" in refusal(f"tls://127.0.0.1:{one.port}?ca={authority.file}")


@ensureDeferred
async def test_reads_fall_back_to_the_leader_when_no_replica_responds(
    three: list[NatsServer],
) -> None:
    stream = "nuntwist_silent_entries"
    with opened(unchecked_url_of(three[0].port), "silent") as engine:
        await fill(engine.entries, b"a", b"", b"c")
        config = three[0].ask(f"$JS.API.STREAM.INFO.{stream}", {})["config"]
        three[0].ask(f"$JS.API.STREAM.UPDATE.{stream}", {**config, "allow_direct": False})
        assert await read_all(engine.entries) == [(1, b"a"), (2, b""), (3, b"c")]


@ensureDeferred
async def test_a_read_fails_when_the_leader_has_lost_its_majority(three: list[NatsServer]) -> None:
    with opened(unchecked_url_of(three[0].port), "lonely"):
        leader = leader_of(three, "lonely")
    others = [server for server in three if server is not leader]
    with opened(url_of(leader.port), "lonely") as engine:
        await fill(engine.entries, b"a")
        try:
            for server in others:
                server.pause()
            await deferLater(reactor, nats.LEADER_LEASE + 0.2)
            with pytest.raises(EngineUnavailable):
                await engine.entries.read(0, 1)
        finally:
            for server in others:
                server.resume()
    wait_until_healthy(*three)


@ensureDeferred
async def test_the_engine_switches_from_a_hanging_server_and_keeps_following_the_log(
    three: list[NatsServer],
) -> None:
    with opened(unchecked_url_of(three[0].port), "hang"):
        leader = leader_of(three, "hang")
    hanging, other = (server for server in three if server is not leader)
    with opened(url_of(hanging.port, other.port), "hang") as engine:
        notifications: list[int] = []
        engine.entries.follow(lambda number, _: notifications.append(number))
        await fill(engine.entries, b"a")
        hanging.pause()
        try:
            end, deadline = 1, time.monotonic() + LIMIT
            while max(notifications, default=0) < 2:
                assert time.monotonic() < deadline
                with suppress(EngineUnavailable):
                    await engine.entries.append(end, b"more")
                    end += 1
        finally:
            hanging.resume()
