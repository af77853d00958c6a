"""Finds the place and the reason of a wrong argument in the error of a decoder."""

import re
from itertools import takewhile
from typing import Final

from nuntwist.client.values.models import InvalidValue

# msgspec has the place of an error only in its message.
_PLACE: Final = re.compile(r" - at (?:`key` in )?`\$([^`]*)`\Z")
_STEP: Final = re.compile(r"\[(\d+|\.\.\.)\]|\.([^.\[]+)")
_FIELD: Final = re.compile(r"Object (?:missing required|contains unknown) field `(.*)`", re.DOTALL)


def locate(error: Exception) -> tuple[str, str]:
    """Return the JSON Pointer of the wrong value within the arguments, and the reason.

    msgspec does not name the keys of a ``dict``, so the pointer of a value in one ends at the dict.
    """
    reason = str(error)
    steps: list[str] = []
    if place := _PLACE.search(reason):
        reason = reason[: place.start()]
        steps = [position or name for position, name in _STEP.findall(place[1])]
    if isinstance(cause := error.__cause__, InvalidValue):
        steps += cause.path
        reason = cause.reason
    elif field := _FIELD.fullmatch(reason):
        steps.append(field[1])
    known = takewhile(lambda step: step != "...", steps)
    return "".join("/" + step.replace("~", "~0").replace("/", "~1") for step in known), reason
