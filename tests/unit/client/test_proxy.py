"""Selecting an HTTP proxy from the environment, and parsing its response to CONNECT."""

import os

import pytest

from nuntwist.client import Invalid
from nuntwist.client.proxy import MAX_RESPONSE, Proxy, proxy_for


@pytest.fixture(autouse=True)
def variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("http_proxy", "plain:3128")
    monkeypatch.setenv("HTTPS_PROXY", "http://secure/")


@pytest.mark.parametrize(
    ("url", "no_proxy", "host"),
    [
        ("http://db.example", "", "plain"),
        ("ws://db.example", "ample, db.example:81", "plain"),
        ("https://db.example", "", "secure"),
        ("wss://10.1.2.3", "10.2.0.0/16,::/0", "secure"),
        ("http://notlocalhost", "", "plain"),
        ("http://localhost:3013", "", None),
        ("http://app.localhost.", "", None),
        ("http://127.8.0.1", "", None),
        ("http://0.0.0.0", "", None),
        ("https://[::1]", "", None),
        ("https://[::ffff:127.0.0.1]", "", None),
        ("http://db.example", "other, *", None),
        ("http://DB.example", "other, Example", None),
        ("http://db.example", ".example", None),
        ("http://db.example", "*.example", None),
        ("https://db.example", "db.example:443", None),
        ("http://10.1.2.3", "10.0.0.0/8", None),
        ("http://[fd00::1]", "[fd00::1]", None),
    ],
)
def test_the_proxy_is_chosen_by_scheme_and_skipped_for_loopback_and_no_proxy(
    monkeypatch: pytest.MonkeyPatch, url: str, no_proxy: str, host: str | None
) -> None:
    monkeypatch.setenv("no_proxy", no_proxy)
    proxy = proxy_for(url)
    assert (proxy and proxy.host) == host


def test_the_connect_request_names_the_host_and_port_of_the_node() -> None:
    request = b"CONNECT [fd00::1]:443 HTTP/1.1\r\nHost: [fd00::1]:443\r\n\r\n"
    assert proxy_for("https://[fd00::1]") == Proxy("secure", 80, request)


@pytest.mark.parametrize(
    "value", ["socks5://a:secret@p", "https://p", "p:secret", "http://", "a..b"]
)
def test_another_kind_of_proxy_is_refused(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    monkeypatch.setenv("http_proxy", value)
    with pytest.raises(Invalid, match="add db to no_proxy") as caught:
        proxy_for("http://db")
    assert "secret" not in str(caught.value)


def test_the_tunnel_opens_only_after_a_complete_http_response() -> None:
    proxy, response = Proxy("p", 1, b""), b"HTTP/1.0 200 OK\r\nVia: p\r\n\r\n"
    assert [size for size in range(len(response) + 1) if proxy.is_open(response[:size])] == [
        len(response)
    ]
    for wrong in (b"SSH-2.0\r\n\r\n", b"HTTP/1.1 200 " + bytes(MAX_RESPONSE)):
        with pytest.raises(OSError, match="does not respond in HTTP"):
            proxy.is_open(wrong)
