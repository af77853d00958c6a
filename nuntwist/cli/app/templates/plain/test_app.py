"""Run this with pytest. The fixture starts a node with the rules and functions of this folder."""

import pytest

from nuntwist.client import Forbidden
from nuntwist.client.testing import TemporaryDatabase


def test_a_visitor_rolls_the_die_but_cannot_set_it(nuntwist_app: TemporaryDatabase) -> None:
    ann = nuntwist_app.visitor()
    ben = nuntwist_app.visitor()
    number = ann.call("roll", {"sides": 6})
    assert ben.get("die") == number
    with pytest.raises(Forbidden):
        ben.set("die", 6)
