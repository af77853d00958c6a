"""The node minifies the client with rjsmin, which is no parser. A real one checks the result."""

import subprocess
from pathlib import Path

import pytest
from rjsmin import jsmin

from nuntwist.net.http.nuntwist_js import joined
from tests.support.npm import link_packages

ACCOUNTS = Path(__file__).parents[3] / "nuntwist/web/accounts.js"


@pytest.mark.parametrize("name", ["nuntwist", "cache", "accounts"])
def test_minifying_keeps_the_meaning_of_a_module(name: str, tmp_path: Path) -> None:
    link_packages(tmp_path)

    def normalized(text: bytes) -> list[bytes]:
        command = [tmp_path / "node_modules/.bin/esbuild", "--minify-whitespace"]
        output = subprocess.run(command, input=text, capture_output=True, check=True).stdout
        return output.split(b";")

    source = ACCOUNTS.read_bytes() if name == "accounts" else joined("{}.js", name)
    assert normalized(jsmin(source)) == normalized(source)
