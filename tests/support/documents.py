"""Helpers that read the project's documents.

A test names the heading of the example that it takes, so that a new example in one section does not
change what the tests of other sections get.
"""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]

# The pattern also matches each code block as a whole, so that a comment in it is not a heading.
_HEADING_OR_BLOCK = re.compile(r"^#+ (?P<title>[^\n]*)\n?|^ *```.*?^ *```", re.M | re.S)
_STEP_NUMBER = re.compile(r"^\d+[a-z]?\. ")

_PLUGIN_HEADINGS = {
    "lists_plugin.py": "Commands",
    "cards_plugin.py": "Write validators",
    "titles_plugin.py": "Change listeners",
    "main_site_plugin.py": "Leader election",
    "read_only_plugin.py": "The log of one node",
}


def section(page: Path, heading: str) -> str:
    """Return the text of a Markdown file between a heading and the next heading of any level.

    :param heading: the whole title, whose step number (such as ``3.``) may be left out.
    :raises LookupError: unless the page has exactly one such heading.
    """
    text = page.read_text()
    headings = [found for found in _HEADING_OR_BLOCK.finditer(text) if found["title"]]
    ends = [*(found.start() for found in headings), len(text)][1:]
    sections = [
        text[found.end() : end]
        for found, end in zip(headings, ends, strict=True)
        if heading in (found["title"], _STEP_NUMBER.sub("", found["title"]))
    ]
    if len(sections) != 1:
        raise LookupError(f"{page} has {len(sections)} headings {heading!r}, but must have one.")
    return sections[0]


def blocks_in(text: str, language: str) -> list[str]:
    """Return the code blocks of a Markdown text. Those in a list lose the list's indentation.

    :param language: a regular expression for the word after the opening fence.
    """
    fenced = re.finditer(rf"^( *)```(?:{language})\n(?P<code>.*?)^\1```", text, re.M | re.S)
    return [re.sub(rf"(?m)^{found[1]}", "", found["code"]) for found in fenced]


def blocks(page: Path, language: str, heading: str | None = None) -> list[str]:
    """Return the code blocks in a language, either of one section or of the whole page.

    Leave out the heading only to use all blocks of the page, never to pick one by its position.

    :raises LookupError: if the heading is missing or ambiguous, or its section has no such block.
    """
    if heading is None:
        return blocks_in(page.read_text(), language)
    found = blocks_in(section(page, heading), language)
    if not found:
        raise LookupError(f"{page} has no {language} block under {heading!r}.")
    return found


def block(page: Path, language: str, heading: str) -> str:
    """Return the only code block in a language that a section has.

    :raises LookupError: unless there is exactly one such heading, with exactly one such block.
    """
    found = blocks(page, language, heading)
    if len(found) > 1:
        raise LookupError(
            f"{page} has {len(found)} {language} blocks under {heading!r}, but must have one."
        )
    return found[0]


def install_plugin(name: str, package: Path) -> None:
    """Copy a plugin from docs/reference/plugins.md or examples/backends/short into a package."""
    if name in _PLUGIN_HEADINGS:
        code = block(ROOT / "docs/reference/plugins.md", "python", _PLUGIN_HEADINGS[name])
    else:
        code = (ROOT / "examples/backends/short" / name).read_text()
    plugins = package / "twisted" / "plugins"
    plugins.mkdir(parents=True, exist_ok=True)
    (plugins / name).write_text(code)
