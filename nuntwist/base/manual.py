"""Finds the pages of the manual, so that a message can name a file that its reader has."""

from pathlib import Path
from typing import Final

_PACKAGE: Final = Path(__file__).parents[1]
MANUAL: Final = _PACKAGE / "docs" if (_PACKAGE / "docs").is_dir() else _PACKAGE.parent / "docs"
"""The folder of the manual. A wheel has it inside the package, and a checkout beside it."""


def manual(page: str, heading: str = "") -> str:
    """Return the words with which a message names a page of the manual, or one of its sections.

    They contain a path of this machine, so they are only for operators and admins.

    :param page: the path below ``docs``, such as ``operations/s3.md``.
    """
    return f'"{heading}" in {MANUAL / page}' if heading else str(MANUAL / page)
