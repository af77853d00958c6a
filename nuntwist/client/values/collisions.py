"""Refuses a dict in which two keys, such as ``42`` and ``"42"``, get the same name in JSON.

msgspec and the standard library would write that name twice, and Pydantic would drop one value.
"""

import json as standard_json
import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import MsgspecError, json

MAX_SHOWN: Final = 100
"""How many characters of a name an error shows."""


def check_names(text: bytes) -> None:
    """Raise ValueError if an object within a valid JSON text has a name twice."""
    # Decoding drops a repeated name, so a text that survives it needs no slower search.
    with suppress(MsgspecError):
        if json.encode(json.decode(text)) == text:
            return
    standard_json.loads(text, object_pairs_hook=_check_pairs, parse_int=str, parse_float=str)


def check_dumped_keys(dumped: dict[str, Any], original: Mapping[Any, Any]) -> None:
    """Raise ValueError if Pydantic has dumped two keys of a dict under one name."""
    to_jsonable = sys.modules["pydantic_core"].to_jsonable_python
    names = [name for key in original for name in to_jsonable({key: 0}, serialize_unknown=True)]
    # A custom serializer may have left out both keys.
    _refuse_repeated(name for name in names if name in dumped)


def _check_pairs(pairs: list[tuple[str, Any]]) -> None:
    if len(dict(pairs)) < len(pairs):
        _refuse_repeated(name for name, _ in pairs)


def _refuse_repeated(names: Iterable[str]) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            shown = json.encode(name[:MAX_SHOWN]).decode()
            raise ValueError(
                f"two keys of a dict both become {shown} in JSON. Stored keys are read back as"
                f" strings, so use only the string {shown}"
            )
