"""A signed token with a wrong signature is throttled like any other wrong token."""

import json

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.limits import Limits
from tests.support.memory_nodes.rules import QA, token_of
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment


@pytest.mark.parametrize(
    "login",
    [{"token": "ey.a.b"}, {"token": signed("x" * 32)}, {"user": "jwt", "token": " x"}],
    ids=["malformed", "another key", "empty"],
)
def test_forged_logins_are_delayed_and_valid_ones_are_not(
    deployment: Deployment, login: dict[str, str]
) -> None:
    deployment.set_rules(QA)
    page = deployment.node.page()
    with capturedLogs() as events:
        for _ in range(100):
            page.send(
                json.dumps({"id": 1, "method": "login", "params": {"database": "d", **login}})
            )
        deployment.wait()
    maximum = Limits().failed_logins + 1
    assert len(page.messages()) == maximum
    assert sum("wrong credentials" in formatEvent(event) for event in events) == maximum
    assert deployment.node.page().call("login", database="d", token=token_of("ann"))["user"]


def test_forged_requests_over_http_are_delayed(deployment: Deployment) -> None:
    deployment.set_rules(QA)
    responses = [deployment.http("GET", "keys/questions/1", "ey.a.b") for _ in range(20)]
    assert (b" 401 " in responses[0], responses[-1]) == (True, b"")
    assert b" 200 " in deployment.http("GET", "keys?pattern=questions/*", token_of("ann"))
