"""The classes of SQLModel as type hints. SQLModel needs its annotations evaluated."""

import json
from datetime import date
from typing import Any

import pytest
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from nuntwist.app import App, Context, Id
from nuntwist.client import Invalid
from nuntwist.client.values import decode, encode
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.features.jobs.signatures.results import ResultType
from tests.support.memory_nodes.plugins import node_with


class Team(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    players: list[Player] = Relationship(back_populates="team")


class Profile(SQLModel):
    name: Id = Field(max_length=5, index=True)


class Player(Profile, table=True):
    id: int | None = Field(default=None, primary_key=True)
    born: date | None = None
    team_id: int | None = Field(default=None, foreign_key="team.id")
    team: Team | None = Relationship(back_populates="players")


class Roster(SQLModel):
    players: list[Player]


def enrol(context: Context, player: Player, roster: Roster | None = None) -> Profile | None:
    context.set("player", player)
    return context.get("player", type=Player)


def call(**args: Any) -> Any:
    app = App("d")
    app.transaction(enrol)
    return node_with(app).page("d").call("call", name="enrol", args=args)


def test_a_table_model_is_stored_read_and_filtered() -> None:
    assert call(player={"name": "ann", "born": "2000-01-02"}) == {"value": {"name": "ann"}}


@pytest.mark.parametrize("player", [{}, {"name": 1}, {"name": "too_long"}, {"name": "a/b"}])
def test_a_table_model_is_validated_at_any_depth(player: Any) -> None:
    assert call(player=player)["data"]["path"] == "/player/name"
    error = call(player={"name": "ann"}, roster={"players": [player]})
    assert error["data"]["path"] == "/roster/players/0/name"
    with pytest.raises(Invalid):
        decode("key", encode(player), Player)
    # The application's own use of the constructor stays unchecked.
    assert Player(**player).name == player.get("name")


def test_an_argument_has_no_relationships_and_can_be_saved_in_sql() -> None:
    text = b'{"player":{"name":"ann","born":"2000-01-02","team":{"id":1}}}'
    player = Function(enrol).arguments.decode(text, is_limited=True)["player"]
    assert (player.team, player.model_fields_set) == (None, {"name", "born"})
    engine = create_engine("sqlite://")
    SQLModel.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(player)
        session.commit()
        expected = {"id": 1, "name": "ann", "born": "2000-01-02", "team_id": None}
        assert json.loads(bytes(encode(player))) == expected
        session.commit()
        assert bytes(ResultType(Profile, "the result").encode(player)) == b'{"name":"ann"}'
    engine.dispose()


def test_a_model_with_a_cycle_of_relationships_is_passed_to_a_job() -> None:
    team = Team(players=[Player(name="ann")])
    text = Function(enrol, is_job=True).arguments.encode({"player": team.players[0]})
    assert json.loads(text) == {"player": {"name": "ann"}}
