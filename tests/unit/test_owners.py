"""The state of a node's role has one owner, and changes only through that owner's methods."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "nuntwist"
OWNED = {"node_state", "journal", "peers"}
"""The names under which modules hold a ``NodeState``, a ``Journal`` or ``Peers``."""


def assignments(source: str) -> Iterator[str]:
    """Yield each attribute of these objects, or item of one, that a module assigns or deletes."""
    for node in ast.walk(ast.parse(source)):
        if not isinstance(node, ast.Attribute | ast.Subscript) or isinstance(node.ctx, ast.Load):
            continue
        attribute = node.value if isinstance(node, ast.Subscript) else node
        if isinstance(attribute, ast.Attribute):
            holder = ast.unparse(attribute.value).rpartition(".")[2]
            if holder.lstrip("_") in OWNED:
                yield ast.unparse(node)


def test_no_module_assigns_the_attributes_of_these_objects() -> None:
    found = [
        f"{path.relative_to(PACKAGE)}: {target}"
        for path in PACKAGE.rglob("*.py")
        for target in assignments(path.read_text())
    ]
    assert found == []


@pytest.mark.parametrize(
    "statement",
    [
        "peers.primary = None",
        "self._peers.handlers[Hello] = print",
        "self.peers.handlers |= {}",
        "del peers.connections[node]",
        "journal.index += 1",
        "first, self.replica.node_state.accepts_writes = 1, True",
    ],
)
def test_each_form_of_assignment_is_found(statement: str) -> None:
    assert len(list(assignments(statement))) == 1
