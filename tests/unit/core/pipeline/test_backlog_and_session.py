"""The parameters ``backlog`` (queued while offline) and ``session`` of a write."""

import json
from typing import Any

import pytest

from nuntwist.cluster.forwarding.requests import Forward, identity_of
from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site, token_of
from tests.support.memory_nodes.signed_tokens import SECRET
from tests.support.memory_sets.all_roles import PRIMARY, AllRoles
from tests.support.memory_sets.forwarding_set import encoded, executor_of

RULES = """
[auth]
upload = "1KiB/minute"
[keys."n/{id}"]
read = "anyone"
write = "anyone"
rate = "2/minute"
[keys."slow/{id}"]
write = "anyone"
rate = "1/hour"
[keys."free/{id}"]
read = "anyone"
write = "anyone"
publish = "anyone"
"""


def burst(page: PageConnection, *numbers: int, **more: Any) -> None:
    """Send increments with these sequence numbers in one chunk, marked as queued while offline."""
    params = {"key": "n/1", "answered": numbers[0] - 1, "backlog": True, **more}
    calls = ({"id": n, "method": "increment", "params": {**params, "once": n}} for n in numbers)
    page.deliver(b"".join(client_frame(json.dumps(call).encode()) for call in calls))


def outcomes(page: PageConnection) -> list[int | str]:
    """Return the value of each increment, or the seconds that it must wait."""
    found = []
    for message in page.messages():
        if "result" in message:
            found.append(message["result"]["value"])
        else:
            data = message["error"]["data"]
            assert (data["kind"], data["retry"]) == ("rate_limited", True)
            found.append(f"wait {round(data['retry_after_ms'] / 1000)}")
    return found


def test_a_backlog_waits_for_the_rate_and_keeps_its_order() -> None:
    site = Site(RULES)
    page = site.visitor("ann", session="s")
    burst(page, 1, 2, 3, 4)
    assert outcomes(page) == [1, 2, "wait 30", "wait 0"]
    assert site.admin.call("refusals") == {"refusals": []}
    # Refused requests use none of the rate limit, so they do not lengthen the wait.
    for _ in range(300):
        burst(page, 3, 4)
        assert outcomes(page) == ["wait 30", "wait 0"]
    site.node.clock.advance(30)
    burst(page, 3, 4)
    assert outcomes(page) == [3, "wait 30"]


def test_a_backlog_keeps_its_order_after_sessions_of_its_user_were_evicted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.OF_VISITOR", 4)
    site = Site(RULES)
    for number in range(17):
        site.visitor("ann", session=str(number)).call("increment", key="free/1", once=1)
    page = site.visitor("ann", session="s")
    for _ in range(2):
        page.call("increment", key="n/1")
    burst(page, 1)
    burst(page, 2, answered=0, key="free/1")
    assert outcomes(page) == ["wait 30", "wait 0"]
    site.node.clock.advance(60)
    burst(page, 1, 2)
    assert outcomes(page) == [3, 4]
    # This write may already have run, so the error must be "outcome unknown", and not one that says
    # that the write did not run.
    lost = page.call("increment", key="free/1", once=2, again=True, backlog=True, session="0")
    assert kind(lost) == "outcome_unknown"


@pytest.mark.parametrize(("key", "backlog"), [("slow/1", True), ("n/1", False)])
def test_a_long_wait_and_a_write_outside_a_backlog_are_refused_finally(
    key: str, backlog: bool
) -> None:
    site = Site(RULES)
    page = site.visitor("ann", session="s")
    for _ in range(2):
        page.call("set", key=key, value=1)
    refusal = page.call("set", key=key, value=1, once=1, backlog=backlog)
    assert (kind(refusal), "retry" in refusal["data"]) == ("rate_limited", False)
    site.node.clock.advance(3_600)
    assert page.call("set", key=key, value=1, once=1, again=True, backlog=True) == refusal


def test_the_wait_covers_each_limit_that_is_exceeded() -> None:
    page = Site(RULES).visitor("ann", session="s")
    for key in ("n/1", "n/1", "slow/1"):
        page.call("set", key=key, value=1)
    both = [{"key": "n/1", "value": 1}, {"key": "slow/1", "value": 1}]
    refusal = page.call("transaction", operations=both, once=1, backlog=True)["data"]
    assert (refusal["retry_after_ms"], "retry" in refusal) == (3_600_000, False)


def test_a_request_that_can_never_fit_is_too_large_and_costs_nothing() -> None:
    page = Site(RULES).visitor("ann")
    many = [{"key": f"free/{number}", "value": 1} for number in range(51)]
    refusal = page.call("transaction", operations=many)
    assert (kind(refusal), refusal["message"]) == (
        "too_large",
        'the rate for "free/{id}" is 50/second, so one request cannot write 51 such keys:'
        " the limit is 50",
    )
    for method in ("set", "publish"):
        refusal = page.call(method, key="free/1", value="x" * 1_019)
        assert kind(refusal) == "too_large"
        assert refusal["message"].endswith("1,025 bytes: the limit is 1,024")
    assert "version" in page.call("transaction", operations=many[:50])


def test_a_write_can_belong_to_an_earlier_session_of_its_user() -> None:
    site, write = Site(RULES), {"key": "free/1", "once": 1}
    first = site.visitor("ann", session="old").call("increment", **write)
    page = site.visitor("ann", session="new")
    assert page.call("increment", **write, again=True, session="old") == first
    assert page.call("increment", **write)["value"] == 2
    assert page.call("increment", key="free/1", once=2, session="old")["value"] == 3
    assert site.visitor("ann", session="old").call("increment", key="free/1", once=2)["value"] == 3
    # Another user who knows the session's name gets a separate session under that name.
    bob = site.visitor("bob")
    assert bob.call("increment", **write, session="old")["value"] == 4
    assert bob.call("increment", key="free/1", once=70, answered=69, session="old")["value"] == 5
    assert page.call("increment", **write, again=True, session="old") == first


def test_a_visitor_has_few_saved_sessions_however_many_it_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nuntwist.core.pipeline.response_eviction.OF_VISITOR", 4)
    site = Site(RULES)
    for number in range(40):
        page = site.visitor("ann")
        assert "version" in page.call("increment", key="free/1", once=1, session=str(number))
    assert len(site.node.core.catalogue.by_name[b"d"].response_sizes) == 4


@pytest.mark.parametrize(
    ("method", "params"),
    [
        ("set", {"key": "k", "value": 1, "session": "old"}),
        ("set", {"key": "k", "value": 1, "backlog": True}),
        ("set", {"key": "k", "value": 1, "once": 1, "session": ""}),
        ("set", {"key": "k", "value": 1, "once": 1, "session": 5}),
        ("set", {"key": "k", "value": 1, "once": 1, "session": "old", "ephemeral": True}),
        ("set", {"key": "k", "value": 1, "once": 1, "session": "old", "renew": True}),
        ("remove", {"pattern": "k*", "session": "old"}),
        (
            "transaction",
            {
                "operations": [{"key": "k", "value": 1, "ephemeral": True}],
                "once": 1,
                "session": "o",
            },
        ),
    ],
)
def test_parameters_that_do_not_go_together_are_refused(method: str, params: Any) -> None:
    node = MemoryNode()
    node.admin("create-db d t")
    page = node.page("d", "t", session="s")
    assert kind(page.call(method, **params)) == "invalid"
    assert page.call("get", key="k") == {}
    # Sequence number 1 of the connection's own session is still unused.
    assert "removed" in page.call("remove", pattern="k*", once=1, backlog=True)


@pytest.mark.parametrize(
    ("set_kind", "role"),
    [("majority", "secondary"), ("majority", "worker-of-primary"), ("engine", "reader")],
)
def test_both_parameters_work_on_a_node_that_forwards(set_kind: str, role: str) -> None:
    nodes = AllRoles(set_kind, role)
    nodes.admin(PRIMARY, "create-db d t", "use-db d t", f"set-signing-keys keep {SECRET}")

    def ask(page: PageConnection, method: str, **params: Any) -> Any:
        nodes.until(nodes.is_equal)
        page.send(json.dumps({"id": 0, "method": method, "params": params}))
        nodes.run(0.1)
        return page.messages()[0]["result"]

    admin, page = nodes.page(), nodes.page()
    ask(admin, "login", database="d", user=USER, token=PASSWORD)
    ask(admin, "set_rules", text=RULES)
    assert ask(page, "login", database="d", token=token_of("ann"), session="new")["outbox"]
    burst(page, 1, 2, 3, 4, session="old")
    burst(page, 1, key="free/1")
    burst(page, 2, session="old")
    for _ in range(3):
        nodes.run(0.1)
        page.deliver(b"")
    assert outcomes(page) == [1, 2, "wait 30", "wait 0", 1, 2]


def test_a_secondary_that_repeats_a_request_still_learns_the_wait() -> None:
    site = Site(RULES)
    session, executor = site.visitor("ann", session="s").protocol.session, executor_of(site.node)
    text = b'{"method":"increment","params":{"key":"n/1","once":%d,"backlog":true}}'
    items = tuple((identity_of(session), encoded(text % once)) for once in (1, 2, 3))
    responses: list[Any] = []
    executor.run("x", Forward(0, 0, 0, 0, ()), lambda *response: responses.append(response))
    for _ in range(2):
        executor.run(
            "x", Forward(0, responses[0][0], 1, 1, items), lambda *one: responses.append(one)
        )
        refusal = responses[-1][2][2]
        assert (refusal.retry, refusal.retry_after_ms) == (True, 30_000)
