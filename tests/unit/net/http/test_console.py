"""The console's files need only what its Content Security Policy allows."""

import re

import pytest

from nuntwist.net.http.console import CONSOLE, console_paths, console_response

BODY, HEADERS = console_response(CONSOLE)
ALL_FILES = b"".join(console_response(path)[0] for path in console_paths())


def test_the_policy_allows_only_the_node() -> None:
    parts = [part.split() for part in dict(HEADERS)[b"Content-Security-Policy"].decode().split(";")]
    forbidden = ("default-src", "base-uri", "form-action", "frame-ancestors", "trusted-types")
    assert sorted(parts) == sorted(
        [
            *([name, "'none'"] for name in forbidden),
            *([f"{name}-src", "'self'"] for name in ("script", "style", "img", "connect")),
            ["require-trusted-types-for", "'script'"],
        ]
    )


def test_each_file_that_can_be_a_document_has_the_policy() -> None:
    for path in console_paths():
        has_policy = b"Content-Security-Policy" in dict(console_response(path)[1])
        assert has_policy != path.endswith((b".js", b".css"))


def test_the_page_names_only_files_that_are_served() -> None:
    named = {b"/" + path for path in re.findall(rb'(?:src|href)="([^"]*)"', BODY)}
    assert named
    assert named <= console_paths()
    assert not re.search(rb"<style|\s(style|on[a-z]+)=", BODY)


def test_the_console_never_turns_text_into_markup() -> None:
    assert not re.search(rb"innerHTML|outerHTML|insertAdjacent|document\.write|eval\(", ALL_FILES)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (b"Content-Type", b"text/html; charset=utf-8"),
        (b"X-Content-Type-Options", b"nosniff"),
        (b"Referrer-Policy", b"no-referrer"),
        (b"Cache-Control", b"no-store"),
    ],
)
def test_the_console_is_served_with_its_security_headers(name: bytes, value: bytes) -> None:
    assert [text for key, text in HEADERS if key == name] == [value]
