"""Listening addresses: what an operator writes, and the endpoint string it becomes."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.endpoints import quoteStringArgument, serverFromString
from twisted.internet.testing import MemoryReactor

from nuntwist.base.addresses import (
    client_endpoint,
    host_and_port,
    in_short,
    is_local,
    is_unix,
    parse_listeners,
    parse_peer,
    split_endpoint,
)


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("127.0.0.1:3012", "tcp:3012:interface=127.0.0.1"),
        ("0.0.0.0:3012", "tcp:3012:interface=0.0.0.0"),
        (":3012", "tcp:3012:interface=0.0.0.0"),
        ("*:3012", "tcp:3012:interface=0.0.0.0"),
        ("3012", "tcp:3012:interface=0.0.0.0"),
        ("localhost:0", "tcp:0:interface=localhost"),
        ("db-1.example.org:3012", "tcp:3012:interface=db-1.example.org"),
        ("[::1]:3012", r"tcp:3012:interface=\:\:1"),
        ("[::]:3012", r"tcp:3012:interface=\:\:"),
        ("  127.0.0.1:3012 ", "tcp:3012:interface=127.0.0.1"),
        ("ssl:3014:interface=[::]:certKey=c", r"ssl:3014:interface=\:\::certKey=c"),
        ("tcp:3014", "tcp:3014"),
        ("tcp:3014:interface=127.0.0.1", "tcp:3014:interface=127.0.0.1"),
        ("unix:/run/nun.sock", "unix:/run/nun.sock"),
        ("unix:/run/nun.sock:mode=660", "unix:/run/nun.sock:mode=660"),
        ("systemd:domain=INET:index=0", "systemd:domain=INET:index=0"),
        ("ssl:443:privateKey=k.pem", "ssl:443:privateKey=k.pem"),
        ("haproxy:tcp:3014", "haproxy:tcp:3014"),
    ],
)
def test_an_address_is_converted_to_an_endpoint_string(text: str, endpoint: str) -> None:
    assert parse_listeners(text) == (endpoint,)


@pytest.mark.parametrize("text", ["127.0.0.1:3012", "[::1]:3012", ":3012", "tcp:3014"])
def test_twisted_listens_where_the_text_says(text: str) -> None:
    (endpoint,) = parse_listeners(text)
    reactor = MemoryReactor()
    serverFromString(reactor, endpoint).listen(object())
    port, _, _, interface = reactor.tcpServers[0]
    assert (port, interface) == {
        "127.0.0.1:3012": (3012, "127.0.0.1"),
        "[::1]:3012": (3012, "::1"),
        ":3012": (3012, "0.0.0.0"),
        "tcp:3014": (3014, ""),
    }[text]


@pytest.mark.parametrize("text", ["", "  ", "off", "None", "OFF"])
def test_an_empty_address_or_off_disables_the_listener(text: str) -> None:
    assert parse_listeners(text) == ()


def test_a_comma_separates_addresses_unless_it_is_escaped() -> None:
    assert parse_listeners(r"127.0.0.1:1, unix:/run/a\,b") == (
        "tcp:1:interface=127.0.0.1",
        r"unix:/run/a\,b",
    )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("127.0.0.1:65536", "port"),
        ("127.0.0.1:999999", "port"),
        ("localhost:http", "port"),
        ("::1:3012", "brackets"),
        ("fe80::1:3012", "brackets"),
        ("[::g]:3012", "IP address"),
        ("300.1.1.1:3012", "IP address"),
        ("-bad-:3012", "neither a name"),
        ("a b:3012", "neither a name"),
        ("127.0.0.1", "host:port"),
        ("hello", "host:port"),
        ("127.0.0.1:3012,", "host:port"),
        ("unix:/run/x\\", "backslash"),
    ],
)
def test_an_invalid_address_is_refused_with_the_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        parse_listeners(text)


@pytest.mark.parametrize(
    "endpoint",
    [
        "tcp:1:interface=127.0.0.1",
        "tcp:1:interface=127.8.9.1",
        "tcp:1:interface=localhost",
        r"tcp:1:interface=\:\:1",
        r"tcp:1:interface=\:\:ffff\:127.0.0.1",
        r"tcp6:1:interface=\:\:1",
        "ssl:1:interface=127.0.0.1",
        "unix:/run/nun.sock",
    ],
)
def test_loopback_and_unix_endpoints_are_local(endpoint: str) -> None:
    assert is_local(endpoint)


@pytest.mark.parametrize(
    "endpoint",
    [
        "tcp:1",
        "tcp:1:interface=",
        "tcp:1:interface=0.0.0.0",
        "tcp:1:interface=10.0.0.1",
        # Only the keyword form ``interface=`` is recognised as local.
        "tcp:1:127.0.0.1",
        "tcp:1:interface=127.0.0.1.example.org",
        r"tcp:1:interface=\:\:",
        r"tcp:1:interface=\:\:ffff\:10.0.0.1",
        "tcp6:1",
        "ssl:1",
        "systemd:domain=INET:index=0",
        "haproxy:tcp:1:interface=127.0.0.1",
        "other:thing",
    ],
)
def test_other_endpoints_are_not_local(endpoint: str) -> None:
    assert not is_local(endpoint)


@pytest.mark.parametrize(
    ("endpoint", "address"),
    [
        ("tcp:3014:interface=10.0.0.1", "10.0.0.1:3014"),
        (r"tcp:3014:interface=\:\:1", "[::1]:3014"),
        ("tcp:3014", None),
        ("unix:/run/nun.sock", None),
    ],
)
def test_host_and_port_needs_a_tcp_endpoint_with_an_interface(
    endpoint: str, address: str | None
) -> None:
    assert host_and_port(endpoint) == address


@given(st.text())
def test_any_text_is_an_address_or_a_value_error(text: str) -> None:
    try:
        endpoints = parse_listeners(text)
    except ValueError:
        return
    for endpoint in endpoints:
        is_local(endpoint)
        host_and_port(endpoint)


@given(st.text("tls:=.\\[]019 ax") | st.text())
@example("timeout=1")
def test_any_text_is_the_address_of_a_node_or_a_value_error(text: str) -> None:
    try:
        address = parse_peer(text)
    except ValueError:
        return
    assert parse_peer(address) == address == text.strip()


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("unix:/run/x", True),
        ("haproxy:unix:/run/x:mode=660", True),
        ("systemd:domain=UNIX:index=0", True),
        ("haproxy:systemd:domain=INET:name=UNIX", False),
        ("systemd", False),
        ("haproxy:tcp:3014", False),
        ("ssl:3443", False),
    ],
)
def test_is_unix_recognises_endpoints_on_unix_sockets(endpoint: str, expected: bool) -> None:
    assert is_unix(endpoint) == expected


@pytest.mark.parametrize(
    ("address", "short"),
    [
        ("a.example:3014", "a.example:3014"),
        ("[::1]:3014", "[::1]:3014"),
        ("tls:a.example:3014:trustRoots=/etc/ca:timeout=3", "tls:a.example:3014"),
        ("tls:\\:\\:1:3014:trustRoots=/etc/ca", "tls:[::1]:3014"),
        # Any other text is returned unchanged.
        *(2 * (odd,) for odd in ("", "-", "tls:", "tls:a", "tls:a:1:x", "tls:a:1:ca=\\")),
    ],
)
def test_the_short_form_of_a_peer_address_omits_tls_options(address: str, short: str) -> None:
    assert in_short(address) == short


@given(st.lists(st.text(min_size=1), min_size=1), st.text())
def test_splitting_undoes_the_quoting_of_twisted(places: list[str], value: str) -> None:
    quoted = [quoteStringArgument(place).replace("=", "\\=") for place in places]
    endpoint = ":".join([*quoted, "name=" + quoteStringArgument(value)])
    assert split_endpoint(endpoint) == (places, {"name": value})


@pytest.mark.parametrize(
    ("address", "endpoint"),
    [
        ("a.example:3014", "tcp:host=a.example:port=3014:timeout=2"),
        ("127.0.0.1:1", "tcp:host=127.0.0.1:port=1:timeout=2"),
        ("[::1]:3014", "tcp:host=\\:\\:1:port=3014:timeout=2".replace("\\\\", "\\")),
        ("tls:a.example:3014", "tls:a.example:3014:timeout=2"),
        ("tls:a:1:trustRoots=/etc/ca", "tls:a:1:trustRoots=/etc/ca:timeout=2"),
        ("tls:a:1:timeout=9", "tls:a:1:timeout=9"),
    ],
)
def test_a_peer_address_becomes_a_client_endpoint_with_a_timeout(
    address: str, endpoint: str
) -> None:
    assert client_endpoint(address, 2) == endpoint


@pytest.mark.parametrize(
    "address",
    [
        "",
        "-",
        ":",
        "a",
        "a:",
        ":3014",
        "a:0",
        "a:65536",
        "a:b",
        "a b:1",
        "a:1\\",
        "tls:a",
        "tls:1",
        "tls:a:0",
        "tls:a:b",
        "tls::1",
        "tcp:a:1",
        "unix:/run/a",
        "ssl:a:1",
        "process:/bin/sh:1",
    ],
)
def test_an_invalid_peer_address_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match=r"[a-z]"):
        client_endpoint(address, 2)


def test_a_peer_address_must_be_short_and_contain_no_spaces() -> None:
    assert parse_peer(" tls:a:1:trustRoots=/etc/ca ") == "tls:a:1:trustRoots=/etc/ca"
    for address in ("tls:a:1:trustRoots=/etc/my ca", "tls:a:1:trustRoots=/" + "x" * 255):
        with pytest.raises(ValueError, match="plain characters"):
            parse_peer(address)
