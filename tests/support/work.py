"""Measures work by counting calls, which does not depend on the speed of the machine."""

import sys
from collections.abc import Callable
from types import FrameType


def count_calls(action: Callable[[], object], package: str = "") -> int:
    """Run an action, and return how many functions it has called, including built-in ones.

    :param package: count only the functions of this package, and the built-in ones that they call.
    """
    calls = 0

    def count(frame: FrameType, event: str, _argument: object) -> None:
        nonlocal calls
        if event in ("call", "c_call"):
            calls += frame.f_globals.get("__name__", "").startswith(package)

    previous = sys.getprofile()
    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(previous)
    return calls
