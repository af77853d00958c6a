"""The documents, .tac files and examples import only from the public modules."""

import re
from importlib import import_module

import pytest

from tests.support.documents import ROOT

PUBLIC = {
    "nuntwist",
    "nuntwist.app",
    "nuntwist.client",
    "nuntwist.client.asyncio",
    "nuntwist.client.testing",
    "nuntwist.client.twisted",
    "nuntwist.config",
    "nuntwist.errors",
    "nuntwist.interfaces",
    "nuntwist.plugins",
    "nuntwist.testing",
}
IMPORT = re.compile(
    r"\bfrom (nuntwist\b[\w.]*) import (\([^)]*\)|[\w, ]+)|\bimport (nuntwist\.[\w.]+)"
)
# docs/generate.py is left out, because it is a tool of the project and not an example.
PATTERNS = ("README.md", "docs/**/*.md", "tac/*.tac", "examples/**/*.py", "examples/**/*.md")


def private_imports(text: str) -> list[str]:
    """Return the imports of inner modules in a text. Raises if an imported name does not exist."""
    found = []
    for source, names, whole in IMPORT.findall(text):
        if (source or whole) not in PUBLIC:
            found.append(source or whole)
            continue
        for name in re.findall(r"(\w+)(?: as \w+)?", names):
            if f"{source}.{name}" not in PUBLIC:
                inner = getattr(getattr(import_module(source), name), "__spec__", None)
                found += [inner.name] if inner else []
    return found


@pytest.mark.parametrize("pattern", PATTERNS)
def test_only_public_modules_are_imported(pattern: str) -> None:
    paths = [path for path in ROOT.glob(pattern) if "node_modules" not in path.parts]
    assert paths
    found = {path: private_imports(path.read_text()) for path in paths}
    assert {path: modules for path, modules in found.items() if modules} == {}


@pytest.mark.parametrize(
    "text",
    [
        "from nuntwist.storage.data_directory import DiskFiles",
        "import nuntwist.storage.data_directory",
        "from nuntwist.testing import (\n    MemoryNode,\n    clock,\n)",
    ],
)
def test_an_inner_import_is_found(text: str) -> None:
    assert private_imports(text) != []


@pytest.mark.parametrize("suite", ["Election", "SharedLog", "Storage"])
def test_the_conformance_suites_are_public(suite: str) -> None:
    assert private_imports(f"from nuntwist.testing import {suite}Conformance") == []


def test_the_api_page_lists_every_interface() -> None:
    """Sphinx's ``automodule`` silently leaves out zope interfaces."""
    source = (ROOT / "nuntwist/interfaces.py").read_text()
    page = (ROOT / "docs/api/interfaces.md").read_text()
    declared = re.findall(r"class (\w+)\(Interface\)", source)
    assert re.findall(r"autointerface:: (\w+)", page) == declared
