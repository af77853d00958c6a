"""Turns a seed into a scenario. The seed ``7.3`` is the scenario ``7`` after the mutation ``3``."""

import tomllib
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final

from nuntwist.base.limits import Limits
from nuntwist.testing import MemoryNode
from tests.support.inputs.board import BOARD_RULES, ROOT

_ARRAY_RULES: Final = """
[keys."tagged/{id}"]
list = "anyone"
write = "anyone"
order_by = ["at"]
where = [["tags[]"]]
schema = { type = "object", required = ["tags"], properties.tags.type = "array" }
"""
RULES: Final = {
    "board": BOARD_RULES + _ARRAY_RULES,
    "chat": (ROOT / "examples/chat/rules.toml").read_text() + _ARRAY_RULES,
}
TEMPLATES: Final = {name: tomllib.loads(text)["keys"] for name, text in RULES.items()}
METHODS: Final = MemoryNode().node.core.registry.methods
FLOODS: Final = 5
_SCENARIO_SIZES: Final[dict[str, tuple[Any, ...]]] = {
    "users": (1, 8, 64, 200, 600),
    "prefix": (1, 100, 250),
}
_FLOOD_SIZES: Final[dict[str, tuple[Any, ...]]] = {
    "connections": (1, 8, 50, 400),
    "repeats": (1, 4, 20, 200),
    "items": (10, 100, 1_000),
    "size": (10, 2_000, 60_000, Limits().max_message_bytes - 8_192),
}


@dataclass(frozen=True)
class Flood:
    """Requests of one method.

    :ivar template: the template of the rules from which keys, patterns and values are made.
    :ivar connections: how many connections send requests, ``repeats`` on each.
    :ivar items: the length of lists.
    :ivar size: the bytes of free text and values in a request.
    :ivar client: whether the clients log in, and what they do after they have sent their requests.
    :ivar seed: chooses the parameters and their generators.
    """

    method: str
    template: str
    node: str
    client: str
    connections: int
    repeats: int
    items: int
    size: int
    seed: int


@dataclass(frozen=True)
class Scenario:
    """The traffic that anonymous users at one IP address send in an attempt to stall a node.

    :ivar prefix: the length of the prefix that all generated key segments share.
    :ivar together: whether all users share a room or a card, instead of having one each.
    """

    rules: str
    users: int
    prefix: int
    together: bool
    floods: tuple[Flood, ...]


def scenario_of(seed: str) -> Scenario:
    """Return the scenario of a seed. It is always the same, unless the methods or the rules
    change."""
    parent, _, _ = seed.rpartition(".")
    rng = Random(seed)
    if parent:
        return _mutated(scenario_of(parent), rng)
    rules = rng.choice(list(RULES))
    return Scenario(
        rules=rules,
        together=rng.random() < 0.4,
        floods=tuple(_flood(rules, rng) for _ in range(FLOODS)),
        # Setting up many users is slow, so a new scenario has at most 64. Only its mutations have
        # more.
        users=rng.choice(_SCENARIO_SIZES["users"][:3]),
        prefix=max(rng.choices(_SCENARIO_SIZES["prefix"], k=2)),
    )


def _flood(rules: str, rng: Random) -> Flood:
    # Prefer methods with many parameters, which have more cases to explore, and those that take a
    # list or call a function, where one request can cause much work.
    weights = [
        0.2
        + min(len(method.takes.split()), 4)
        + 8 * (name.endswith("call") or "list[" in str(method.params.__annotations__))
        for name, method in METHODS.items()
    ]
    sizes = {name: max(rng.choices(steps, k=2)) for name, steps in _FLOOD_SIZES.items()}
    method = rng.choices(list(METHODS), weights)[0]
    clients = {"reads": 12, "never reads": 2, "leaves": 1}
    clients["leaves, no login"] = 15 if method == "login" else 1
    return Flood(
        method=method,
        template=rng.choice(list(TEMPLATES[rules])),
        node=rng.choice(("primary", "secondary")),
        client=rng.choices(list(clients), list(clients.values()))[0],
        seed=rng.randrange(1 << 20),
        **sizes,
    )


def _mutated(scenario: Scenario, rng: Random) -> Scenario:
    """Enlarge a scenario, and repeat one of its floods with other parameters or add a new one."""
    floods = [replace(flood, **_larger(flood, _FLOOD_SIZES, rng)) for flood in scenario.floods]
    added = _flood(scenario.rules, rng)
    if rng.random() < 0.6:
        added = replace(rng.choice(floods), seed=added.seed, node=added.node)
    if len(floods) > FLOODS:
        del floods[rng.randrange(len(floods))]
    floods.insert(rng.randint(0, len(floods)), added)
    return replace(scenario, floods=tuple(floods), **_larger(scenario, _SCENARIO_SIZES, rng))


def _larger(subject: object, sizes: dict[str, tuple[Any, ...]], rng: Random) -> dict[str, Any]:
    return {
        name: next((size for size in steps if size > getattr(subject, name)), steps[-1])
        for name, steps in sizes.items()
        if rng.random() < 0.5
    }
