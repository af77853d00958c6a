"""The certificates that a handshake sends, for each way to arrange them in files."""

from contextlib import suppress
from pathlib import Path

import pytest
from OpenSSL import SSL
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactor

from nuntwist.net.reserved_ports import ReservedPort
from nuntwist.net.tls import read_context
from tests.support.inputs.certificates import Authority

WHOLE_CHAIN = ["CN=node", "CN=lower", "CN=upper"]


@pytest.fixture(autouse=True, params=["\n", "\r\n"], ids=["LF", "CRLF"])
def files(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the files that the endpoints name into the working directory."""
    upper = Authority(tmp_path / "upper", "upper", parent=Authority(tmp_path / "root"))
    lower = Authority(tmp_path / "lower", "lower", parent=upper)
    key, own = (file.read_text() for file in lower.issue(tmp_path))
    chain = lower.file.read_text() + upper.file.read_text()
    texts = {
        "key": key,
        "own": own,
        "chain": f"# Zwischenzertifikate für Tests\n{chain}",
        "full": own + chain,
        "server.pem": key + own + chain,
        "a:b=c": own + chain + key,
        "damaged": own + chain.replace("MII", "AAA"),
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text, encoding="latin-1", newline=request.param)
    monkeypatch.chdir(tmp_path)


def sent_names(context: SSL.Context) -> list[str]:
    """Run a handshake in memory, and return the subjects of the server's certificates."""
    server = SSL.Connection(context)
    server.set_accept_state()
    client = SSL.Connection(SSL.Context(SSL.TLS_METHOD))
    client.set_connect_state()
    for sender, receiver in ((client, server), (server, client)):
        with suppress(SSL.WantReadError):
            sender.do_handshake()
        receiver.bio_write(sender.bio_read(1 << 16))
    client.do_handshake()
    sent = client.get_peer_cert_chain(as_cryptography=True)
    return [certificate.subject.rfc4514_string() for certificate in sent]


@pytest.mark.parametrize(
    "endpoint",
    [
        "ssl:3443:privateKey=key:certKey=full",
        "ssl:3443:key:full",
        "ssl:3443:key:certKey=full",
        "ssl:3443",
        r"ssl:3443:privateKey=a\:b=c",
        r"ssl:3443:a\:b\=c",
        "ssl:3443:privateKey=server.pem:certKey=server.pem",
        "ssl:3443:privateKey=full:certKey=key",
        "ssl:3443:extraCertChain=chain:privateKey=key:certKey=own",
        "ssl:3443:privateKey=key:certKey=full:extraCertChain=chain",
        "ssl:3443:privateKey=key:certKey=own:extraCertChain=full",
        "ssl:3443:privateKey=key:certKey=full:extraCertChain=lower/ca.pem",
    ],
)
def test_each_certificate_of_the_chain_is_sent_once(endpoint: str) -> None:
    assert sent_names(read_context(endpoint).getContext()) == WHOLE_CHAIN


def test_the_old_label_of_a_certificate_is_accepted() -> None:
    full = Path("full")
    full.write_bytes(full.read_bytes().replace(b" CERTIFICATE-", b" X509 CERTIFICATE-"))
    context = read_context("ssl:3443:privateKey=key:certKey=full")
    assert sent_names(context.getContext()) == WHOLE_CHAIN


def test_a_reserved_port_keeps_the_chain_that_it_has_read_with_its_privileges() -> None:
    reserved = ReservedPort(r"ssl:3443:privateKey=key:certKey=full:interface=\:\:1:backlog=7")
    Path("full").unlink()
    reactor = MemoryReactor()
    reserved.listen(reactor, Factory())
    ((port, _, context, backlog, interface),) = reactor.sslServers
    assert (port, backlog, interface) == (3443, 7, "::1")
    assert sent_names(context.getContext()) == WHOLE_CHAIN


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("certKey=damaged", "the file damaged has a damaged certificate"),
        ("certKey=own:extraCertChain=damaged", "the file damaged has a damaged certificate"),
        ("certKey=own:extraCertChain=key", "the file key has no certificate"),
    ],
)
def test_an_unusable_chain_is_refused_with_its_cause(arguments: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        read_context(f"ssl:3443:privateKey=key:{arguments}")
