"""Helpers that read the project's documents."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def blocks(page: Path, language: str) -> list[str]:
    """Return the code blocks of a Markdown file that are in the given language."""
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)


def install_plugin(name: str, package: Path) -> None:
    """Copy the named plugin from docs/reference/plugins.md into a package."""
    page = (ROOT / "docs/reference/plugins.md").read_text()
    codes = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    codes = [code for code in codes if "IPlugin" in code]
    names = re.findall(r"`(\w+_plugin\.py)`", page)
    plugins = package / "twisted" / "plugins"
    plugins.mkdir(parents=True, exist_ok=True)
    (plugins / name).write_text(dict(zip(names, codes, strict=True))[name])
