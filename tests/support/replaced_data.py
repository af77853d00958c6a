"""Reads what a restore says about the data that it has replaced."""

import re


def instructions(output: str) -> list[tuple[str, str]]:
    """Return for each copy the command that brings its data back, and the one that removes it."""
    return re.findall(r"to get it back: (.*)\n.*to remove it: +(.*)", output)
