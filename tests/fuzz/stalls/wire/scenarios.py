"""Turns a seed into a scenario. The seed ``w7.3`` is ``w7`` after the mutation ``3``."""

from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final

from tests.fuzz.stalls.wire.grammar import Grammar
from tests.fuzz.stalls.wire.records import KINDS
from tests.fuzz.stalls.wire.targets import TARGETS

PREFIX: Final = "w"
"""The prefix of seeds for the search over real connections, as opposed to the in-memory search."""
FLOODS: Final = 6
_CHOICES: Final[dict[str, tuple[Any, ...]]] = {
    "share": (1.0,) * 7 + (0.25, 0.03, 1.2),
    "login": ("none", "none", "visitor", "token"),
    "client": ("reads", "reads", "never reads", "never reads", "omits the last byte", "leaves"),
    "records": ("full records",) * 5 + KINDS,
}


@dataclass(frozen=True)
class Flood:
    """One message, sent on many connections.

    :ivar seed: seeds the target's random choices.
    :ivar slots: the repeatable places of the message that are filled, each to ``share`` of its
        limit.
    :ivar login: the credential: ``none``, ``visitor``, ``token`` (of the database) or ``wrong``.
    :ivar client: how the client behaves once it sends the message.
    :ivar records: the kind of TLS records that the client sends, if the node uses TLS.
    :ivar crowd: the number of connections that are opened even if the flood shows no effect.
    :ivar most: the number of connections after which no more are opened.
    """

    target: str
    seed: int
    slots: tuple[str, ...]
    share: float
    login: str
    client: str
    records: str
    crowd: int = 1
    most: int = 3_000


@dataclass(frozen=True)
class Scenario:
    """The traffic that clients at one IP address send in an attempt to stall a node.

    :ivar resets: whether the connections end with a reset instead of an orderly close.
    """

    has_tls: bool
    resets: bool
    floods: tuple[Flood, ...]


def scenario_of(seed: str) -> Scenario:
    """Return the scenario of a seed."""
    first, *mutations = seed.split(".")
    rng = Random(first)
    has_tls = rng.random() < 0.3
    resets = rng.random() < 0.5
    guesses = rng.random() < 0.25
    floods = [_flood(target, rng) for target in rng.sample(list(TARGETS), FLOODS)]
    if rng.random() < 0.15:
        floods[0] = replace(floods[0], slots=(), records="full records", crowd=2_000)
    for mutation in mutations:
        rng = Random(f"{first} {mutation}")
        floods = [_mutated(flood, rng) for flood in floods]
    if guesses:
        # Failed logins make the node throttle all logins from the address, so a scenario uses wrong
        # tokens either in all of its floods or in none.
        floods = [replace(flood, login="wrong") for flood in floods]
    return Scenario(has_tls=has_tls, resets=resets, floods=tuple(floods))


def _flood(target: str, rng: Random) -> Flood:
    seed = rng.randrange(1_000_000)
    choices = {name: rng.choice(options) for name, options in _CHOICES.items()}
    return Flood(target=target, seed=seed, slots=_slots(target, seed, rng), **choices)


def _slots(target: str, seed: int, rng: Random) -> tuple[str, ...]:
    grammar = Grammar(seed)
    TARGETS[target](grammar)
    # Favor the slots (places to fill with repeated content) at the start of the list. They are
    # specific to this message, while later ones belong to the HTTP or WebSocket layer.
    first = rng.choice(grammar.slots[: rng.choice((2, 4, None))])
    return tuple({first: None, rng.choice(grammar.slots): None})


def _mutated(flood: Flood, rng: Random) -> Flood:
    name = rng.choice([*_CHOICES, "seed", "slots"])
    if name == "seed":
        return replace(flood, seed=rng.randrange(1_000_000))
    if name == "slots" and flood.slots:
        added = _slots(flood.target, flood.seed, rng)
        return replace(flood, slots=(rng.choice(flood.slots), added[0]))
    if name in _CHOICES:
        return replace(flood, **{name: rng.choice(_CHOICES[name])})
    return flood
