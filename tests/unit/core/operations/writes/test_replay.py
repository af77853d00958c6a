"""``replay`` rewrites entries that a failover discarded, unless the key has a later change."""

from base64 import b64encode

import pytest

from nuntwist.testing import LineConnection, MemoryNode


class Primary:
    """A node with a database of each strategy, in which the key ``k`` has version 2."""

    def __init__(self) -> None:
        self.node = MemoryNode()
        self.admin: LineConnection = self.node.admin()
        for strategy in ("none", "newer", "arbiter"):
            self.admin.ask(f"create-db {strategy} t {strategy}")
            self.admin.ask(f"use-db {strategy} t")
            for value in range(3):
                self.admin.ask(f"set k {value}")

    def stamp(self) -> int:
        self.node.clock.advance(0.01)
        return self.node.core.stamps.next()

    def replay(self, name: str, stamp: int, version: int, key: str, value: str) -> str:
        number = self.node.core.catalogue.by_name[name.encode()].number
        texts = [b64encode(text.encode()).decode() for text in (key, value)]
        return self.admin.ask(f"replay {number} {stamp} {version} {' '.join(texts)}")

    def value(self, name: str, key: str = "k") -> str:
        self.admin.ask(f"use-db {name} t")
        return self.admin.ask(f"get-safe {key}").split("\n")[0]


@pytest.fixture
def primary() -> Primary:
    return Primary()


def test_with_strategy_newer_the_later_change_wins(primary: Primary) -> None:
    before = primary.stamp()
    assert primary.replay("newer", before, 9, "k", "a;b c") == "ok \n"
    assert primary.value("newer") == "value-version 3 a;b c"
    # Replaying the same entry again changes nothing.
    assert primary.replay("newer", before, 9, "k", "a;b c") == "error a later change is there \n"
    assert primary.replay("newer", 1, 9, "k", "x") == "error a later change is there \n"
    assert primary.replay("newer", before, 0, "new", "") == "ok \n"
    assert primary.value("newer", "new") == "value-version 0 "


def test_with_strategy_newer_a_possibly_later_removal_wins(primary: Primary) -> None:
    before = primary.stamp()
    primary.admin.ask("use-db newer t")
    primary.node.clock.advance(1.0)
    primary.admin.ask("remove k")
    assert primary.replay("newer", before, 9, "k", "x") == "error a later change is there \n"
    assert primary.replay("newer", primary.stamp(), 9, "k", "x") == "ok \n"


def test_with_strategy_none_only_a_higher_version_is_replayed(primary: Primary) -> None:
    for version in (0, 1, 2):
        assert primary.replay("none", 1, version, "k", "x") == "error Invalid version! \n"
    assert primary.replay("none", 1, 3, "k", "x") == "ok \n"
    assert primary.value("none") == "value-version 3 x"
    assert primary.replay("none", 1, 0, "new", "y") == "ok \n"
    assert primary.replay("none", 1, 0, "new", "y") == "error Invalid version! \n"


def test_with_strategy_arbiter_a_conflict_is_sent_to_the_arbiters(primary: Primary) -> None:
    arbiter = primary.node.ws()
    arbiter.ask("use-db arbiter t; arbiter")
    assert primary.replay("arbiter", 1, 0, "k", "x").startswith("error $$conflitct unresolved")
    (message,) = arbiter.received()
    assert message.endswith(" k 2 x")


def test_reserved_keys_unknown_databases_and_non_admins_are_refused(primary: Primary) -> None:
    assert primary.replay("none", 1, 1, "$$token", "x") == (
        "error keys that begin with $ are not replayed \n"
    )
    response = primary.admin.ask("replay 999 1 1 eA== eA==")
    assert response.startswith("error their database does not exist on this node: create it first")
    assert primary.admin.ask("replay 1 1 1 eA") == "error not base64: eA \n"
    assert primary.node.tcp().ask("replay 1 1 1 eA== eA==") == "error Not auth \n"
