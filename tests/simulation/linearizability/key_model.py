"""A model of one key: the responses to sequential operations, in a database with strategy ``none``.

It states the rules without using the code of the server. A value has a version, and ``set`` raises
it by one. ``set-safe`` with N stores version N+1, which must be higher than the current one. A
missing key has no version: ``set`` begins at 0, ``set-safe`` at N+1. ``increment`` counts from 0 if
there is no value, and raises the version like ``set``.
"""

import re
from typing import Final

from tests.simulation.linearizability.history import (
    CONFLICT,
    DONE,
    GET,
    GET_SAFE,
    INCREMENT,
    NOT_NUMERIC,
    REMOVE,
    SET,
    Operation,
    Response,
)

type State = tuple[bytes | None, int]
"""The value and the version of a key."""

NOTHING: Final[State] = (None, -1)
"""The state of a missing key."""

_NUMBER: Final = re.compile(rb"[+-]?[0-9]{1,40}\Z")
_LIMIT: Final = 1 << 63


def perform(state: State, operation: Operation) -> tuple[State, Response]:
    """Apply an operation.

    :return: the new state, and the response.
    """
    kind = operation.kind
    value, version = state
    if kind == GET:
        return state, Response("value", value)
    if kind == GET_SAFE:
        return state, Response("value-version", value, 1 if value is None else version)
    if kind == SET:
        return (operation.value, version + 1), DONE
    if kind == INCREMENT:
        return _increment(state, operation.amount)
    if kind == REMOVE:
        return NOTHING, DONE
    asked = operation.amount
    if asked == -1:
        return (operation.value, version + 1), DONE
    if asked < -1 or asked + 1 <= version:
        return state, CONFLICT
    return (operation.value, asked + 1), DONE


def _increment(state: State, amount: int) -> tuple[State, Response]:
    value, version = state
    if value is not None and _NUMBER.match(value) is None:
        return state, NOT_NUMERIC
    total = (0 if value is None else int(value)) + amount
    if not -_LIMIT <= total < _LIMIT:
        return state, NOT_NUMERIC
    return (b"%d" % total, version + 1), DONE
