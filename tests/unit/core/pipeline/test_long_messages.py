"""Long messages are refused early, unless the sender may make a call that needs that size."""

import pytest

from nuntwist.core.operations.logins import MAX_CREDENTIALS
from nuntwist.core.pipeline.dispatch import MAX_SHORT_MESSAGE
from nuntwist.core.protocol.jsonrpc.methods import METHODS
from nuntwist.model.access.tokens.verifier import MAX_TOKEN
from tests.support.memory_nodes.rules import Site

LONG = "x" * MAX_SHORT_MESSAGE
FOR_ADMINS = [name for name, method in METHODS.items() if method.help.startswith("For admins")]


@pytest.fixture
def site() -> Site:
    return Site('[keys."{key}"]\nlist = "anyone"\nwrite = "anyone"\nmax_bytes = "100KiB"')


@pytest.mark.parametrize("method", FOR_ADMINS)
def test_long_parameters_of_admin_methods_are_decoded_only_for_the_admin(
    site: Site, method: str
) -> None:
    for page in (site.visitor("eve"), site.back_end, site.node.page()):
        assert page.call(method, junk=LONG)["code"] in (401, 403)
    assert "junk" in site.admin.call(method, junk=LONG)["message"]


@pytest.mark.parametrize("method", ["login", "get", "command", "link"])
def test_a_request_without_a_value_must_be_short(site: Site, method: str) -> None:
    for page in (site.visitor("eve"), site.node.page()):
        assert page.call(method, junk=LONG)["code"] == 413
    assert "junk" in site.back_end.call(method, junk=LONG)["message"]


def test_a_long_write_needs_only_a_login(site: Site) -> None:
    page = site.node.page()
    assert page.call("set", junk=LONG) == page.call("set", key="k", value=1)
    assert "version" in site.visitor("ann").call("set", key="k", value=LONG)


def test_long_credentials_are_refused_in_both_dialects(site: Site) -> None:
    text = "x" * MAX_CREDENTIALS
    for field in ("token", "user", "session"):
        response = site.node.page().call("login", database="d", **{field: text})
        assert "of a login may have" in response["message"]
    for command in ("auth admin", "use-db d", "use-db d ann"):
        assert "of a login may have" in site.node.tcp().ask(f"{command} {text}")


def test_each_token_that_can_be_set_can_log_in(site: Site) -> None:
    token = "x" * MAX_TOKEN
    admin = site.node.admin(f"create-db e {token}")
    assert site.node.tcp().ask(f"use-db e {token}") == "ok \n"
    assert "a token may have at most" in admin.ask(f"create-db f {token}x")


@pytest.mark.parametrize("method", ["watch", "unwatch"])
def test_a_long_query_of_a_visitor_is_not_decoded(site: Site, method: str) -> None:
    query = {"pattern": "*", "where": {f"field{number}": 1 for number in range(10_000)}}
    assert site.visitor("eve").call(method, query=query)["code"] == 413
    assert "`where` takes at most" in site.back_end.call(method, query=query)["message"]
    page = site.node.page()
    assert page.call(method, query=query) == page.call(method, patterns=["k"])


def test_a_visitor_can_resume_the_patterns_of_a_long_watch_separately(site: Site) -> None:
    patterns = [f"{number:0250}" for number in range(300)]
    page = site.visitor("ann")
    since = page.call("watch", patterns=[])["position"]
    # The error must be the permanent 413. After a temporary error, clients would reconnect instead
    # of resuming each pattern separately.
    assert page.call("watch", patterns=patterns, since=since).get("code") == 413
    for pattern in patterns:
        assert page.call("watch", patterns=[pattern], since=since)["reset"] is False
    assert "position" in site.back_end.call("watch", patterns=patterns)


def test_a_visitor_watches_few_patterns_with_one_request(site: Site) -> None:
    patterns = [f"k{number}" for number in range(101)]
    page = site.visitor("ann")
    assert page.call("watch", patterns=patterns).get("code") == 413
    assert "position" in page.call("watch", patterns=patterns[:100])
    assert "position" in page.call("watch", patterns=patterns[100:])
    assert "position" in site.back_end.call("watch", patterns=patterns)
