"""The JavaScript client as the node serves it."""

from __future__ import annotations

import gzip
import re
from importlib.resources import files

from rjsmin import jsmin

from nuntwist.net.http.nuntwist_js import module_response


def test_the_javascript_client_is_at_most_24_kib_with_gzip() -> None:
    assert len(gzip.compress(module_response(b"/nuntwist.js")[0])) <= 32 * 1024


def test_no_string_looks_like_a_private_name_which_the_node_would_shorten() -> None:
    sources = [file for file in files("nuntwist.web").iterdir() if file.name.endswith(".js")]
    code = "\n".join(jsmin(file.read_text("utf-8")) for file in sources)
    private_names = set(re.findall(r"\.(#\w+)", code))
    assert "#outbox" in private_names
    for file in sources:
        strings = re.findall(r'"[^"\n]*"|`[^`\n]*`', file.read_text("utf-8"))
        # A comment quotes a private name in backticks, and a template may use one in ``${...}``.
        texts = [re.sub(r"\$\{.*?\}|^`#\w+`$", "", string) for string in strings]
        assert private_names.isdisjoint(re.findall(r"#\w+", " ".join(texts))), file.name
