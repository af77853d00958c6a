"""The helpers of the subcommands that use the Python client."""

from unittest.mock import Mock

import pytest

from nuntwist.cli.app.apply import store_rules
from nuntwist.cli.app.release_check import check_release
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


def node_with_sizes(oversized: int) -> Mock:
    calls = Mock()
    calls.get_rules.return_value = None
    calls.jobs.return_value = []
    examples = {"notes/1": "it has 9 bytes"} if oversized else {}
    calls.check_values.return_value = InvalidValues(0, {}, oversized, examples)
    return calls


@pytest.mark.parametrize(
    ("oversized", "warning", "ending"),
    [
        (0, "", "fit the application.\n"),
        (3, "too low for 3 stored values", "fit the application, except for max_bytes.\n"),
    ],
)
def test_the_check_of_a_release_only_warns_of_sizes(
    capsys: pytest.CaptureFixture[str], oversized: int, warning: str, ending: str
) -> None:
    check_release(node_with_sizes(oversized), "app", RULES, None)
    printed = capsys.readouterr()
    assert printed.out.endswith(ending)
    assert warning in printed.err
    assert ("max_bytes" in printed.err) == bool(warning)


def test_storing_rules_warns_of_sizes(capsys: pytest.CaptureFixture[str]) -> None:
    store_rules(node_with_sizes(1), "app", RULES)
    assert "  notes/1: it has 9 bytes\n" in capsys.readouterr().err
