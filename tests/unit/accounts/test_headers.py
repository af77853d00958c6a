"""Waitress and Django parse only those parts of a request's head that the accounts server uses."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from waitress.adjustments import Adjustments

from nuntwist.accounts.headers import ReducingParser, reduce_head
from tests.support.accounts_server import CODE, LOGIN, Browser
from tests.support.accounts_server import server as server  # a fixture

START = "POST /accounts/token?a=%20 HTTP/1.1"
CSRF_COOKIE = "csrftoken=" + "a" * 32


def parse(*lines: str) -> Any:
    parser = ReducingParser(Adjustments(max_request_header_size=32 << 10))
    parser.received("\r\n".join([*lines, "", ""]).encode("latin-1"))
    return parser


def test_only_the_used_parts_of_headers_remain() -> None:
    request = parse(
        START,
        "Host: app.test",
        'CONTENT-type: text/plain; charset=punycode; a="' + ";" * 5000,
        "Content-Length: 3",
        "Accept-Language: \x01",
        "X-Forwarded-For: " + '",' * 2000,
        "X-Forwarded-For: 10.0.0.1, 10.0.0.2",
        "X_Forwarded_For: 10.6.6.6",
        "Referer: " + "r" * 4000,
    )
    assert (request.path, request.query) == ("/accounts/token", "a=%20")
    assert request.headers == {
        "HOST": "app.test",
        "CONTENT_TYPE": "text/plain",
        "CONTENT_LENGTH": "3",
        "COOKIE": "",
        "X_FORWARDED_FOR": "10.0.0.2",
        "REFERER": "r" * 500,
    }


def test_waitress_gets_no_leading_space_which_takes_it_quadratic_time() -> None:
    head = reduce_head(f"{START}\r\nOrigin: \t \x01\r\nX-Forwarded-Host: a, \t\x01\r\n\r\n")
    assert head.endswith("\r\norigin:\x01\r\nx-forwarded-host:\x01\r\n\r\n")


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (["GET a://111 x"], "HTTP/1.1"),
        (["GET http://[ HTTP/1.1"], "a path"),
        (["GET /\t/[ HTTP/1.1"], "a path"),
        ([f"GET /{'a' * 200} HTTP/1.1"], "200 bytes"),
        ([START, *["A: 1"] * 201], "200 headers"),
        ([START, "Content-Length: " + "1" * 5000], "500 bytes"),
        ([START, *["Origin: aaaa"] * 100], "500 bytes"),
        ([START, "Host: a", "Content-Length: 1", "Content-Length: 2"], "invalid"),
        ([START, "Host: a", "Content-Length:"], "invalid"),
        ([START, "Transfer-Encoding : chunked"], "malformed"),
        ([START, "A: 1\nContent-Length: 5"], "malformed"),
        ([START, "A: 1", " Content-Length: 5"], "malformed"),
        ([START, "A: " + "a" * 40_000], "exceeds"),
    ],
)
def test_a_malformed_or_oversized_head_is_refused(lines: list[str], reason: str) -> None:
    assert reason in parse(*lines).error.body


@pytest.mark.usefixtures("server")
def test_all_own_cookies_pass_among_the_other_cookies_of_a_site() -> None:
    ann = Browser("10.0.0.1")
    ann.cookies["__Host-guest"] = "of:another-secret"
    ann.cookies["__Host-unverified-guests"] = "of:a_third"
    ann.grant()
    ann.get(LOGIN)
    ann.ask("ann@a.test")
    for _ in range(3):
        ann.post(CODE, {"code": "WRONG"})
    own = [f"{name}={cookie.coded_value}" for name, cookie in ann.cookies.items() if cookie.value]
    assert len(own) >= 4
    quoted = '"' + "\\" * 4000 + '"'
    others = f'a={quoted}; messages={quoted}; csrftoken=other; {{"é": 1}}; x{CSRF_COOKIE}; b="'
    request = parse(START, f"Cookie: {others}; {'; '.join(own)}", f"Cookie: {others}")
    assert request.headers["COOKIE"].split("; ") == own


@given(st.text(st.characters(max_codepoint=255, exclude_characters="\r\n")))
def test_no_other_cookie_hides_an_own_one(other: str) -> None:
    request = parse(START, f"Cookie: {other}; {CSRF_COOKIE}; {other}")
    assert request.headers["COOKIE"] == CSRF_COOKIE
