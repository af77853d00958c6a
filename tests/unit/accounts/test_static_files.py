"""The style sheet and the script of the forms."""

import re
from typing import Any
from unittest import mock

import pytest

from nuntwist.accounts.static_files import serve_static_files
from tests.support.accounts_server import LOGIN, Browser, Server, server

__all__ = ["server"]


def request(method: str, url: str) -> tuple[dict[str, str], bytes]:
    path, _, query = url.partition("?")
    environ = {"REQUEST_METHOD": method, "PATH_INFO": path, "QUERY_STRING": query}
    start_response: Any = mock.Mock()
    body = b"".join(serve_static_files(lambda *_: [b"Django"])(environ, start_response))
    return dict(start_response.call_args.args[1]) if start_response.called else {}, body


@pytest.mark.parametrize(("suffix", "media_type"), [("css", "text/css"), ("js", "text/javascript")])
def test_a_form_has_no_inline_code_and_its_files_are_cached(
    server: Server, suffix: str, media_type: str
) -> None:
    page = Browser("10.0.0.1").get(LOGIN).content.decode()
    assert not re.search(r"<style|<script>|\s(style|on[a-z]+)=", page)
    (url,) = re.findall(rf'"(/accounts/forms\.{suffix}\?\w+)"', page)
    headers, body = request("GET", url)
    assert headers["Content-Type"].startswith(media_type)
    assert headers["Content-Length"] == str(len(body))
    assert "immutable" in headers["Cache-Control"]
    assert request("HEAD", url) == (headers, b"")
    assert request("GET", f"{url}0")[0]["Cache-Control"] == "no-cache"


def test_other_requests_reach_the_application() -> None:
    assert request("GET", LOGIN) == request("POST", "/accounts/forms.js") == ({}, b"Django")
