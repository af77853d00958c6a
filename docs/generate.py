"""Writes the tables of docs/reference from those in the code: ``make docs``.

A page marks the place of a table with two comments, the first of which names it.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.protocol.calls.call import Needs
from nuntwist.core.protocol.classic.commands import TABLE, ClassicCommand
from nuntwist.settings import SETTINGS
from nuntwist.testing import MemoryNode

REGISTRY = MemoryNode().node.core.registry
PAGES = sorted((Path(__file__).parent / "reference").glob("*.md"))
PLACE = re.compile(r"(<!-- make docs: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
SECTIONS = {
    "NUN_USER": "The node",
    "NUN_PUBLIC_DIR": "Clients and limits",
    "NUN_REPLICATE_ADDR": "Replica sets",
    "NUN_STORAGE_STRATEGY": "Snapshots and S3",
}
"""The heading of each group of settings, by its first one."""


def row(*cells: str) -> str:
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def head(title: str, columns: Sequence[str]) -> str:
    return f"\n## {title}\n\n{row(*columns)}\n|{'---|' * len(columns)}"


def code(names: Iterable[str | None], between: str = ", ") -> str:
    return between.join(f"`{name}`" for name in names if name)


def command_row(command: ClassicCommand) -> str:
    text = command.help
    operation = REGISTRY.operations[command.operation]
    right = KINDS[command.kind].right if command.kind else operation.right
    if right is not None and not operation.needs & Needs.ADMIN:
        text += f" Needs `{right.decode()}`."
    if command.response:
        text += f" Response: {code(command.response.split('|'), ' or ')}."
    return row(code([command.synopsis, *command.aliases]), text)


def commands() -> Iterator[str]:
    titles = {
        Needs.NOTHING: "For every connection",
        Needs.DATABASE: "With a database",
        Needs.ADMIN_OR_DATABASE: "With a database",
        Needs.ADMIN | Needs.DATABASE: "For admins, with a database",
        Needs.ADMIN: "For admins",
    }
    groups: dict[str, list[ClassicCommand]] = {title: [] for title in titles.values()}
    for command in TABLE:
        needs = REGISTRY.operations[command.operation].needs
        title = "Between nodes, and for admins" if command.cluster else titles[needs]
        groups.setdefault(title, []).append(command)
    for title, group in groups.items():
        yield head(title, ["command", "description"])
        yield from map(command_row, group)


def methods() -> Iterator[str]:
    yield head("Methods", ["method", "parameters", "result", "description"])
    for name, method in REGISTRY.methods.items():
        yield row(code([name]), code(method.takes.split()), code(method.gives.split()), method.help)


def settings() -> Iterator[str]:
    for setting in SETTINGS:
        if setting.variable in SECTIONS:
            yield head(SECTIONS[setting.variable], ["variable, option", "default", "description"])
        options = setting.option and f"--{setting.option}", setting.short and f"-{setting.short}"
        yield row(code([setting.variable, *options]), code([setting.default]), setting.help)


TABLES = {"commands": commands, "methods": methods, "settings": settings}


def generated(text: str) -> str:
    """The text of a page, with its tables as the code has them now."""
    return PLACE.sub(lambda at: at[1] + "\n".join([*TABLES[at[2]](), "", at[3]]), text)


if __name__ == "__main__":
    for page in PAGES:
        page.write_text(generated(page.read_text()))
