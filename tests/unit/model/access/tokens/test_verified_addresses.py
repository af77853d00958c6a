"""The address in a provider's token counts only if it is known to be verified."""

from typing import Any

import pytest

from nuntwist.model.access.rule_compatibility import NEW_SETTINGS
from tests.support.memory_nodes.providers import ISSUER, Scene, token

RULES = """
[auth]
claims = ["{claim}"]
[auth.providers.acme]
issuer = "{issuer}"
audience = "qa"
roles.admin = {{ claim = "{claim}", has = "ann's" }}
{setting}
[keys.settings]
read = "role admin"
[keys.address]
write = "signed-in"
require = "new == claims.{claim}"
"""


@pytest.mark.parametrize("claim", ["email", "phone_number"])
@pytest.mark.parametrize(
    ("setting", "mark", "counts"),
    [
        ("", None, False),
        ("", False, False),
        ("", True, True),
        ("", "true", True),
        ("verifies_addresses = false", None, False),
        ("verifies_addresses = true", None, True),
        ("verifies_addresses = true", False, False),
        ("verifies_addresses = true", "false", False),
    ],
)
def test_an_address_needs_its_mark_or_a_provider_that_verifies_all(
    claim: str, setting: str, mark: Any, counts: bool
) -> None:
    page = Scene(RULES.format(claim=claim, issuer=ISSUER, setting=setting)).node.page()
    claims: dict[str, Any] = {claim: "ann's", f"{claim}_verified": mark}
    assert page.call("login", database="d", token=token(**claims))["user"] == "acme:ann"
    assert ("code" not in page.call("get", key="settings")) == counts
    assert ("code" not in page.call("set", key="address", value="ann's")) == counts


def test_the_setting_waits_for_nodes_that_cannot_parse_it() -> None:
    assert "auth.providers.*.verifies_addresses" in NEW_SETTINGS
