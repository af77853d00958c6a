"""Two keys of a dict that get the same name in JSON are refused wherever a value is encoded."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from types import MappingProxyType
from typing import Any
from uuid import UUID

import pytest
from msgspec import Raw, Struct, json
from pydantic import BaseModel, field_serializer

from nuntwist.app import App, Context, Refused, Response
from nuntwist.client import Invalid
from nuntwist.client.values import encode
from nuntwist.client.values.unset import encode_arguments, encode_patch
from nuntwist.features.jobs.signatures.results import ResultType
from nuntwist.model.plugin_arguments.proposed_write import text_of_plugin_value
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.memory_client import MemoryDatabase

VOTES: dict[Any, int] = {"42": 1, 42: 2}
REASON = 'both become "42" in JSON.* use only the string "42"'


class Colour(Enum):
    RED = "red"


class Rank(IntEnum):
    FIRST = 1


@dataclass
class Box:
    item: Any


class Record(Struct):
    item: Any


class Model(BaseModel):
    item: Any


class Poll(BaseModel):
    item: dict[int, int]


KEYS = [42, 1.5, True, None, Colour.RED, Rank.FIRST, UUID(int=1), date(2026, 1, 2), Decimal(1)]
KEYS += [b"abc", datetime(2026, 1, 2, tzinfo=UTC)]
HOLDERS: dict[str, Callable[[Any], object]] = {
    "dict": lambda item: {"item": item},
    "counter": lambda item: {"item": Counter(item)},
    "mapping": lambda item: {"item": MappingProxyType(item)},
    "beside null": lambda item: {"item": item, "other": None},
    "beside a model": lambda item: {"item": item, "other": Model(item=1)},
    "dataclass": Box,
    "struct": Record,
    "model": lambda item: Model(item=item),
}


@pytest.mark.parametrize("key", KEYS, ids=repr)
@pytest.mark.parametrize("holder", HOLDERS)
def test_a_key_is_refused_only_beside_its_own_name(key: object, holder: str) -> None:
    hold = HOLDERS[holder]
    encoders: list[Callable[[object], Raw]] = [encode, encode_patch, encode_arguments]
    for encoder in encoders:
        stored = json.decode(encoder([hold({key: 1, "other": 1})]))[0]["item"]
        name, _ = stored
        with pytest.raises(Invalid, match=f'both become "{name}"'):
            encoder([hold(stored | {key: 2})])


@pytest.mark.parametrize("hint", [Any, dict[str, dict[int, int]], Box, Record, Model, Poll])
@pytest.mark.parametrize("holder", HOLDERS)
def test_a_declared_result_type_does_not_merge_keys(hint: Any, holder: str) -> None:
    with pytest.raises(TypeError, match=REASON):
        ResultType(hint, "the result").encode(HOLDERS[holder](VOTES))


def test_a_serializer_may_leave_out_keys() -> None:
    class Filtered(Model):
        @field_serializer("item", when_used="json")
        def hide(self, item: Any) -> Any:
            return {}

    assert bytes(encode(Filtered(item=VOTES))) == b'{"item":{}}'


def test_raw_text_is_left_as_it_is() -> None:
    text = b'{"a": 1e999, "b": {"a": 1.10}}'
    assert bytes(encode(Raw(text))) == text


@pytest.mark.parametrize(
    "use",
    [
        lambda context: context.set("votes", VOTES),
        lambda context: context.merge("votes", VOTES),
        lambda context: context.schedule("tally", {"votes": VOTES}),
        lambda context: VOTES,
        lambda context: Refused("No.", data=VOTES),
        lambda context: Response(json=VOTES),
        lambda context: text_of_plugin_value([VOTES]),
    ],
)
def test_a_function_fails_and_the_log_names_the_key(
    use: Callable[[Context], object], caplog: pytest.LogCaptureFixture
) -> None:
    app = App("d")

    @app.job
    async def tally(db: Any, votes: dict[int, int]) -> None:
        pass

    @app.transaction
    def vote(context: Context) -> Any:
        return use(context)

    node = MemoryNode(plugins=[app])
    node.admin("create-db d tok")
    response = node.page("d").call("call", name="vote")
    assert "both become" not in str(response)
    assert 'both become "42"' in caplog.text


def test_the_second_vote_under_an_integer_is_refused() -> None:
    def vote(votes: Any) -> Any:
        votes[42] = votes.get(42, 0) + 1
        return votes

    node = MemoryNode()
    node.admin("create-db d tok")
    db = MemoryDatabase(node, "d", token="tok")
    db.set("votes", {42: 1})
    with pytest.raises(Invalid, match=REASON):
        db.update("votes", vote)
    failures: list[Any] = []
    node.database("d").request("set", key="votes", value=VOTES).addErrback(failures.append)
    node.settle()
    assert 'both become "42"' in str(failures[0].value)
    db.update("votes", vote, type=dict[int, int])
    assert db.get("votes") == {"42": 2}


def test_a_serializer_may_turn_a_list_into_a_dict() -> None:
    class Counted(Model):
        @field_serializer("item", when_used="json")
        def count(self, item: Any) -> Any:
            return dict(Counter(item))

    assert bytes(encode(Counted(item=["a"]))) == b'{"item":{"a":1}}'
