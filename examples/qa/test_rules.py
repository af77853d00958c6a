"""Run ``pytest`` in this directory. The fixture ``nuntwist_db`` comes with nuntwist."""

from pathlib import Path

import pytest

from nuntwist.client import Forbidden, Invalid
from nuntwist.client.testing import TemporaryDatabase


@pytest.fixture
def db(nuntwist_db: TemporaryDatabase) -> TemporaryDatabase:
    nuntwist_db.set_rules(Path(__file__).with_name("rules.toml"))
    return nuntwist_db


def test_only_the_author_and_a_moderator_change_a_question(db: TemporaryDatabase) -> None:
    ann = db.visitor("ann")
    ben = db.visitor("ben")
    mia = db.visitor("mia", roles=["moderator"])
    key = ann.add("questions/", {"text": "Why?"})
    with pytest.raises(Forbidden):
        ben.merge(key, {"text": "Spam"})
    with pytest.raises(Forbidden):
        ben.remove(key)
    mia.merge(key, {"text": "Why not?"})
    assert db.get(key)["author"] == "signed:ann"
    ann.remove(key)
    assert db.count("questions/*") == 0


def test_each_user_has_one_vote(db: TemporaryDatabase) -> None:
    ann = db.visitor("ann")
    ann.set("questions/1", {"text": "Why?", "votes": 99})
    ann.set("votes/1/signed:ann", True)
    for key in ("votes/1/signed:ann", "votes/1/signed:ben", "votes/2/signed:ann"):
        with pytest.raises(Forbidden):
            ann.set(key, True)
    assert db.get("questions/1")["votes"] == 1
    ann.remove("votes/1/signed:ann")
    assert db.get("questions/1")["votes"] == 0


@pytest.mark.parametrize("text", [" ", "x" * 281, {"a": 1}], ids=["blank", "long", "object"])
def test_a_question_is_a_short_text(db: TemporaryDatabase, text: object) -> None:
    with pytest.raises(Invalid):
        db.visitor("ann").add("questions/", {"text": text})
