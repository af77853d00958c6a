"""The marker ``sample`` runs some cases of a slow test, and ``make campaign`` runs all."""

from itertools import product
from unittest.mock import Mock

import pytest

from tests.support.cases import CAMPAIGN, spread

CASES = list(product(("chromium", "firefox", "webkit"), range(4)))


def test_a_sample_has_each_browser_with_another_parameter() -> None:
    browsers, parameters = zip(*spread(CASES, 3, "test_a"), strict=True)
    assert browsers == ("chromium", "firefox", "webkit")
    assert len(set(parameters)) == 3


def test_different_tests_together_take_every_case() -> None:
    taken = {case for number in range(200) for case in spread(CASES, 1, f"test_{number}")}
    assert taken == set(CASES)


def test_a_test_with_few_cases_keeps_them_all() -> None:
    assert spread(CASES[:2], 3, "test_a") == CASES[:2]


def test_the_other_cases_are_skipped_except_in_a_campaign(request: pytest.FixtureRequest) -> None:
    def case(name: str, **markers: object) -> Mock:
        return Mock(nodeid=name, get_closest_marker=markers.get)

    two = pytest.mark.sample(2).mark
    sampled = [case(f"test_a[{number}]", sample=two) for number in range(6)]
    others = [case(f"test_b[{number}]") for number in range(6)]
    conftest = request.config.pluginmanager.get_plugin(
        str(request.config.rootpath / "tests/conftest.py")
    )
    conftest.pytest_collection_modifyitems([*sampled, *others])
    assert sum(item.add_marker.called for item in sampled) == (0 if CAMPAIGN else 4)
    assert not any(item.add_marker.called for item in others)
