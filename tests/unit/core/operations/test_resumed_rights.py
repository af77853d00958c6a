"""A watch resumes from a position only if the session has had access ever since."""

from typing import Any

import pytest

from tests.support.memory_nodes.rules import token_of
from tests.support.memory_nodes.signed_tokens import signed
from tests.support.memory_sets.deployments import Deployment
from tests.support.memory_sets.deployments import deployment as deployment

SECRET_KEY = "cards/signed:ann/layoffs"
PATTERN = "cards/signed:ann/*"


def rules(condition: str) -> str:
    return (
        f'[keys."news/{{id}}"]\nlist = "anyone"\n[keys."cards/{{by}}/{{id}}"]\nlist = "{condition}"'
    )


def change(deployment: Deployment, method: str, key: str) -> None:
    value = {"value": 1} if method == "set" else {}
    assert "version" in deployment.call(deployment.admin, method, key=key, **value)


def position_before_a_removal(deployment: Deployment, token: str) -> str:
    response = deployment.call(deployment.page(token), "watch", patterns=["news/*"])
    change(deployment, "set", SECRET_KEY)
    change(deployment, "remove", SECRET_KEY)
    return str(response["position"])


def resume(deployment: Deployment, token: str, since: str, pattern: str = PATTERN) -> Any:
    """Resume a watch, and return whether it was reset and the keys that it received."""
    page = deployment.page(token)
    response = deployment.call(page, "watch", patterns=[pattern], since=since)
    return response["reset"], [change["key"] for change in page.changes()]


@pytest.mark.parametrize(
    ("condition", "invitation"),
    [
        ("exists members/{me}", ("set", "members/signed:bob")),
        ("exists members/{me}/*", ("set", "members/signed:bob/1")),
        ("not exists bans/{me}", ("remove", "bans/signed:bob")),
        ("role member", None),
        ("signed-in", None),
    ],
)
def test_a_new_member_learns_no_removed_key(
    deployment: Deployment, condition: str, invitation: tuple[str, str] | None
) -> None:
    deployment.set_rules(rules(condition))
    change(deployment, "set", "bans/signed:bob")
    since = position_before_a_removal(deployment, "")
    if invitation is not None:
        change(deployment, *invitation)
    token = token_of("bob", "member")
    assert resume(deployment, token, since) == (True, [])
    assert resume(deployment, token, since, SECRET_KEY) == (True, [])
    events = deployment.http("GET", f"events?watch={PATTERN}&since={since}", token)
    assert b'"reset":true' in events
    assert b"layoffs" not in events


@pytest.mark.parametrize("condition", ["anyone", "{by}", "exists m/{me}/a", "exists m/{me}/*"])
def test_a_watch_that_was_allowed_all_the_time_resumes(
    deployment: Deployment, condition: str
) -> None:
    deployment.set_rules(rules(condition))
    change(deployment, "set", "m/signed:ann/a")
    since = position_before_a_removal(deployment, token_of("ann"))
    assert resume(deployment, token_of("ann"), since) == (False, [SECRET_KEY])


def test_a_position_from_before_the_present_rules_is_a_reset(deployment: Deployment) -> None:
    deployment.set_rules(rules("anyone"))
    since = deployment.call(deployment.page(""), "watch", patterns=["news/*"])["position"]
    deployment.set_rules(rules("{by}"))
    position_before_a_removal(deployment, "")
    deployment.set_rules(rules("anyone"))
    assert resume(deployment, "", since) == (True, [])


def test_a_position_from_before_the_present_permissions_is_a_reset(deployment: Deployment) -> None:
    deployment.call(deployment.admin, "command", text="set-permissions ann r *")
    since = position_before_a_removal(deployment, token_of("ann"))
    assert resume(deployment, token_of("ann"), since) == (False, [SECRET_KEY])
    for listed in ("r news/*", "r *"):
        deployment.call(deployment.admin, "command", text=f"set-permissions ann {listed}")
    assert resume(deployment, token_of("ann"), since) == (True, [])


def test_a_forged_earlier_position_causes_a_reset(deployment: Deployment) -> None:
    index = position_before_a_removal(deployment, "t").split("-")[1]
    token = signed(permissions="r cards/*")
    now = deployment.call(deployment.page(token), "watch", patterns=[PATTERN])["position"]
    epoch, _, check = now.split("-")
    assert resume(deployment, token, now) == (False, [])
    assert resume(deployment, token, f"{epoch}-{index}-{check}") == (True, [])
