"""The JavaScript client as the node serves it."""

from __future__ import annotations

import gzip

from nuntwist.net.http.nuntwist_js import module_response


def test_the_javascript_client_is_at_most_39_kib_with_gzip() -> None:
    # The size differs by about 100 bytes between builds of zlib.
    assert len(gzip.compress(module_response(b"/nuntwist.js")[0])) <= 39 * 1024


def test_private_names_are_served_unchanged_so_that_stack_traces_are_readable() -> None:
    assert b"this.#transmit(" in module_response(b"/nuntwist.js")[0]
