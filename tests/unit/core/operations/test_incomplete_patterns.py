"""A pattern without its final ``*``, and a prefix of ``add`` without a separator, are refused."""

import json
from pathlib import Path
from typing import Any

import pytest

from nuntwist.app import App
from nuntwist.client import Invalid
from nuntwist.testing import MemoryNode
from tests.support import inputs
from tests.support.memory_nodes.json_node import node
from tests.support.memory_nodes.memory_client import MemoryDatabase
from tests.support.memory_nodes.rules import Site
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

__all__ = ["node"]

MEANT = json.loads(Path(inputs.__file__).with_name("incomplete_patterns.json").read_bytes())
"""The advice for each pattern. The JavaScript client is tested with the same table."""


@pytest.mark.parametrize(("typed", "meant"), MEANT.items())
def test_the_error_shows_the_right_pattern(node: MemoryNode, typed: str, meant: str) -> None:
    db = MemoryDatabase(node)
    for call in (db.query, db.count, db.remove_matching, lambda p: db.watch(p, limit=5).next()):
        with pytest.raises(Invalid) as refusal:
            call(typed)
        assert f'must end in *, as in "{meant}"' in str(refusal.value)


def test_the_refusal_does_not_depend_on_the_data(deployment: Deployment) -> None:
    page = deployment.page("t")
    call = deployment.call
    for key in ("other", "posts/1", "posts"):
        call(page, "set", key=key, value=1)
        assert '"posts/*"' in call(page, "get", pattern="posts")["message"]
        assert '"posts/*"' in call(page, "remove", pattern="posts")["message"]
        for verb in ("GET", "DELETE"):
            assert deployment.http(verb, "keys?pattern=posts", "t").startswith(b"HTTP/1.1 400")
    assert call(page, "get", pattern="posts*", count=True)["count"] == 2
    assert "position" in call(page, "watch", patterns=["posts"])


@pytest.mark.parametrize("method", ["query", "count", "remove_matching"])
def test_a_function_does_not_show_its_pattern_to_a_visitor(method: str) -> None:
    app = App("d")

    @app.transaction
    def run(context: Any) -> None:
        getattr(context, method)("invitations/secret")

    site = Site('[functions.run]\ncall = "anyone"', MemoryNode(plugins=[app]))
    assert '"invitations/secret/*"' in site.back_end.call("call", name="run")["message"]
    refusal = site.visitor("ann").call("call", name="run")
    assert refusal["data"]["kind"] == "invalid"
    assert "must end in *" in refusal["message"]
    assert "secret" not in refusal["message"]


@pytest.mark.parametrize("prefix", ["posts", "rooms/1", "café", "cafe\u0301", "记事"])
def test_add_refuses_a_prefix_without_a_separator(node: MemoryNode, prefix: str) -> None:
    app = App("d")

    @app.transaction
    def run(context: Any) -> bool:
        with pytest.raises(Invalid, match=f"write '{prefix}/'"):
            context.add(prefix, 1)
        return True

    with pytest.raises(Invalid, match=f"write '{prefix}/'"):
        MemoryDatabase(node).add(prefix, 1)
    assert Site("", MemoryNode(plugins=[app])).admin.call("call", name="run") == {"value": True}


@pytest.mark.parametrize("prefix", ["", "posts/", "post:", "post-", "post_", "post.", "post·"])
def test_add_accepts_any_separator(node: MemoryNode, prefix: str) -> None:
    assert MemoryDatabase(node).add(prefix, 1).startswith(prefix)
