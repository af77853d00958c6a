"""The decisions of a visitor's policy, without a request around them."""

import pytest

from nuntwist.errors import CommandError
from nuntwist.model.access.policy import Action, Principal
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.access.rules.visitor_policy import Attempt, VisitorPolicy
from tests.support.memory_nodes.rules import Site

RULES = """
[keys."open/{id}"]
list = "anyone"
write = "anyone"

[keys."inbox/{id}"]
write = "anyone"

[keys."ballots/{id}"]
create = "anyone"

[keys."news/{id}"]
list = "anyone"
"""


def policy_in(site: Site, user: bytes | None = b"signed:ann") -> VisitorPolicy:
    database = site.node.core.catalogue.by_name[b"d"]
    return VisitorPolicy(database, Principal(user, rules=rules_of(database).digest))


def test_a_policy_is_valid_only_for_its_database_and_its_rules() -> None:
    site = Site(RULES)
    policy = policy_in(site)
    assert policy.is_current_for(policy.database)
    assert not policy.is_current_for(policy_in(Site(RULES)).database)
    site.admin.call("set_rules", text=RULES + 'write = "anyone"')
    assert not policy.is_current_for(policy.database)
    assert not VisitorPolicy(policy.database, policy.principal).allows(Action.READ, b"open/1")


@pytest.mark.parametrize(
    ("user", "expected"),
    [(b"signed:ann", [b"rwix", b"wx", b"w", b"r", b""]), (None, [b"r", b"", b"", b"r", b""])],
)
def test_the_actions_that_the_rules_allow(user: bytes | None, expected: list[bytes]) -> None:
    policy = policy_in(Site(RULES), user)
    keys = (b"open/1", b"inbox/1", b"ballots/1", b"news/1", b"other")
    assert [
        b"".join(action for action in Action if policy.allows(action, key)) for key in keys
    ] == expected
    assert policy.allows_any(Action.WRITE) is (user is not None)
    assert not policy.allows_any(Action.ARBITRATE)
    assert policy.ranges(Action.WRITE, b"*") == ((), True)


def test_a_write_cannot_reveal_an_unreadable_key() -> None:
    site = Site(RULES)
    site.set({"ballots/1": 1})
    policy = policy_in(site)
    assert policy.check_write(Attempt(b"inbox/1", removes=True))
    assert policy.check_write(Attempt(b"inbox/1", only_creates=True))
    assert not policy.check_write(Attempt(b"ballots/1"))
    for attempt in (
        Attempt(b"inbox/1", reads=True),
        Attempt(b"inbox/1", removes=True, only_creates=True),
        Attempt(b"ballots/1", removes=True),
    ):
        with pytest.raises(CommandError, match="do not allow write"):
            policy.check_write(attempt)
