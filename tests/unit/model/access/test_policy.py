"""The access policy: which rights a principal (an authenticated user) has on which keys."""

import pytest

from nuntwist.errors import DENIED, SECURE_KEY, CommandError, Error
from nuntwist.model.access.policy import (
    ADMIN,
    NO_RIGHTS,
    UNRESTRICTED,
    Action,
    Policy,
    Principal,
    policy_of,
)
from nuntwist.model.ranges import matched_by

ANN = Principal(b"ann")


def policy(text: bytes) -> Policy:
    return policy_of(ANN, {b"ann": text})


def letters(one: Policy, key: bytes) -> bytes:
    """Return the letters of the actions that are allowed on a key."""
    return b"".join(action.value for action in Action if one.allows(action, key))


def refusal(one: Policy, action: Action, key: bytes) -> Error | None:
    try:
        one.check(action, key)
    except CommandError as error:
        return error.error
    return None


@pytest.mark.parametrize(
    ("principal", "lists", "allowed"),
    [
        (Principal(), {}, b"rwixlas"),
        (Principal(), {b"ann": b"r *"}, b"rwixlas"),
        (Principal(), {b"all": b"r *"}, b"rl"),
        (ANN, {}, b""),
        (ANN, {b"all": b"rw *", b"bob": b"rw *"}, b""),
        (ANN, {b"all": b"r *", b"ann": b"w *"}, b"w"),
        (ANN, {b"ann": b"rwz *"}, b""),
        (Principal(b"ann", rights=b"i *"), {b"ann": b"rw *"}, b"i"),
        (Principal(b"ann", rights=b""), {b"ann": b"rw *"}, b""),
        (Principal(b"ann", admin=True), {b"ann": b"r other"}, b"rwixlas"),
    ],
)
def test_the_policy_uses_the_permission_list_that_applies_to_the_principal(
    principal: Principal, lists: dict[bytes, bytes], allowed: bytes
) -> None:
    """A list without the letter ``l`` allows listing the keys that it allows to be read."""
    assert letters(policy_of(principal, lists), b"k") == allowed


@pytest.mark.parametrize("action", Action)
def test_a_letter_gives_only_its_action_and_only_on_its_keys(action: Action) -> None:
    one = policy(action.value + b" cards/*|l -")
    assert (letters(one, b"cards/1"), letters(one, b"other")) == (action.value, b"")
    assert refusal(one, action, b"other") is DENIED


@pytest.mark.parametrize("action", Action)
def test_only_an_admin_uses_secure_keys(action: Action) -> None:
    for key in (b"$$token", b"$$*"):
        assert refusal(ADMIN, action, key) is None
        for one in (policy_of(Principal(), {}), policy(b"rwixlas *,$$*,=$$token"), NO_RIGHTS):
            assert refusal(one, action, key) is SECURE_KEY
            assert not one.allows(action, key)


def test_a_key_matched_by_a_pattern_is_shown_only_with_the_list_right() -> None:
    one, keys = policy(b"r a,b|l a,c"), (b"a", b"b", b"c")
    assert [one.shows(key, is_named=True) for key in keys] == [True, True, False]
    assert [one.shows(key, is_named=False) for key in keys] == [True, False, False]


def test_a_pattern_is_refused_if_it_can_show_no_key() -> None:
    one = policy(b"rl cards/*|r hidden/*|l names/*")
    for pattern in (b"*", b"car*", b"cards/1*", b"hidden/1"):
        assert refusal(one, Action.LIST, pattern) is None
    for pattern in (b"other*", b"hidden/*", b"names/*", b"names/1"):
        assert refusal(one, Action.LIST, pattern) is DENIED


def test_allows_any_is_true_only_if_some_key_permits_the_action() -> None:
    assert policy(b"r *|i =n").allows_any(Action.WRITE, Action.INCREMENT)
    assert not policy(b"r *").allows_any(Action.WRITE, Action.INCREMENT)
    assert not NO_RIGHTS.allows_any(*Action)
    assert policy_of(Principal(), {}).allows_any(Action.WRITE)


def test_policies_are_equal_if_their_lists_are() -> None:
    assert policy(b"r *") == policy_of(Principal(b"bob", rights=b"r *"), {})
    assert len({policy(b"r *"), policy(b"w *"), ADMIN, policy_of(Principal(), {}), NO_RIGHTS}) == 5


@pytest.mark.parametrize("pattern", [b"$$*", b"$$token"])
def test_only_the_admin_has_ranges_of_secure_keys(pattern: bytes) -> None:
    assert ADMIN.shown_ranges(pattern) == (matched_by(pattern), True)
    assert UNRESTRICTED.shown_ranges(pattern) == ((), True)


def test_a_pattern_is_refused_if_its_last_character_leaves_the_readable_keys() -> None:
    policy = policy_of(Principal(b"ann", rights=b"r ab*"), {})
    policy.check(Action.LIST, b"a*")
    with pytest.raises(CommandError):
        policy.check(Action.LIST, b"ac*")
