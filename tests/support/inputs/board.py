"""Extracts the files of the board application from the tutorial."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
TUTORIAL = (ROOT / "docs/tutorial.md").read_text()
_EDIT = re.compile(r"`([\w/]+\.\w+)`:\n\n```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def files_before(text: str) -> dict[str, str]:
    """Return the files, by path, as they are when a reader of the tutorial reaches ``text``."""
    files: dict[str, str] = {}
    for name, language, code in _EDIT.findall(TUTORIAL[: TUTORIAL.index(text)]):
        if language == "diff":
            removed = "".join(re.findall(r"(?m)^-(.*\n)", code))
            added = "".join(re.findall(r"(?m)^\+(.*\n)", code))
            assert removed in files[name]
            files[name] = files[name].replace(removed, added)
        else:
            files[name] = files.get(name, "") + code
    return files


_FILES = files_before("## 7. Add a server function")
BOARD_RULES = _FILES["rules.toml"]
"""The tutorial's ``rules.toml`` before the section that adds a server function. Tests use this
earlier version because older releases accept it too."""
_SCRIPT = _FILES["public/board.js"].replace('database: "app"', 'database: "ideas"')
BOARD = _FILES["public/index.html"].replace(' src="/board.js">', f">\n{_SCRIPT}")
"""The board's HTML page with its script inlined, using the database ``ideas``."""
