"""The helpers of the subcommands that use the Python client."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from nuntwist.cli.app.apply import store_rules
from nuntwist.client import NotFound
from nuntwist.client.admin import InvalidValues

RULES = '[keys."notes/{id}"]\nread = "anyone"\n'


def test_rules_wait_a_limited_time_for_a_new_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.sleep", lambda _: None)
    missing = NotFound("no such database")
    calls = Mock()
    calls.get_rules.side_effect = missing
    calls.set_rules.side_effect = [missing, missing, None]
    calls.check_values.side_effect = [missing, InvalidValues(0, {})]
    assert store_rules(calls, "app", RULES)
    calls.check_values.assert_called_with("app", rules=RULES)
    calls.set_rules.side_effect = missing
    with pytest.raises(NotFound):
        store_rules(calls, "app", RULES)
