"""The node minifies the client with regular expressions. A real parser checks the result."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from nuntwist.net.http.nuntwist_js import _minified, joined
from tests.support.npm import link_packages

ACCOUNTS = Path(__file__).parents[3] / "nuntwist/web/accounts.js"


@pytest.mark.parametrize("name", ["nuntwist", "cache", "accounts"])
def test_minifying_keeps_the_meaning_of_a_module(name: str, tmp_path: Path) -> None:
    link_packages(tmp_path)

    def normalized(text: bytes) -> list[bytes]:
        command = [tmp_path / "node_modules/.bin/esbuild", "--minify-whitespace"]
        output = subprocess.run(command, input=text, capture_output=True, check=True).stdout
        return re.sub(rb"\bconst\b", b"let", output).split(b";")

    source = ACCOUNTS.read_bytes() if name == "accounts" else joined("{}.js", name)
    assert normalized(_minified(source)) == normalized(source)
