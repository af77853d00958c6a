"""Removing the rules never gives a visitor the rights of a classic user who has the same name."""

import pytest

from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.rules import QA, token_of
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

VISITOR = token_of("backend")


def lets_in(node: MemoryNode) -> bool:
    response = node.page().call("login", database="d", token=VISITOR)
    assert response.get("rights") == "rw *" or "needs `permissions`" in response["message"]
    return "rights" in response


def add_user(deployment: Deployment) -> None:
    for command in ("create-user backend secret", "set-permissions backend rw *"):
        deployment.call(deployment.admin, "command", text=command)


def test_the_token_of_a_former_visitor_is_refused(deployment: Deployment) -> None:
    add_user(deployment)
    deployment.set_rules(None)
    assert lets_in(deployment.node)
    deployment.set_rules(QA)
    page = deployment.page(VISITOR)
    deployment.set_rules(None)
    assert "version" not in deployment.call(page, "set", key="a", value=1)
    assert not lets_in(deployment.node)
    assert deployment.node.tcp().ask(f"use-db d jwt {VISITOR}").startswith("error")
    assert b" 401 " in deployment.http("PUT", "keys/a", VISITOR, 1)
    assert "version" in deployment.call(deployment.page(signed()), "set", key="b", value=1)
    deployment.call(deployment.admin, "command", text="remove $$had_rules")
    assert lets_in(deployment.node)


def test_a_signed_session_from_before_the_rules_is_closed(deployment: Deployment) -> None:
    add_user(deployment)
    page = deployment.page(VISITOR)
    deployment.set_rules(QA)
    assert page.protocol.session.status.revoked


@pytest.fixture
def alone() -> Deployment:
    deployment = Deployment(is_set=False)
    add_user(deployment)
    return deployment


def test_the_removal_of_the_rules_survives_a_restart_and_a_backup(alone: Deployment) -> None:
    alone.set_rules(QA)
    alone.set_rules(None)
    restored = MemoryNode()
    assert restore(restored.admin(), backup(alone.node, "d"), "new")[-1] == "ok "
    assert not lets_in(restored)
    alone.node.oplog.close()
    assert not lets_in(MemoryNode(alone.node.oplog, alone.node.storage))


def test_a_restore_from_before_the_rules_is_a_removal_too(alone: Deployment) -> None:
    archive = backup(alone.node, "d")
    alone.set_rules(QA)
    assert restore(alone.node.admin(), archive, "force")[-1] == "ok "
    assert not lets_in(alone.node)
