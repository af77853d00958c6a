"""One name means one thing, and the names that docstrings and the architecture use exist.

The sources are parsed instead of imported, because some modules need Django or another reactor.
"""

import ast
import builtins
import re
import sys
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PATHS = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted((ROOT / "nuntwist").rglob("*.py"))
    if not {"templates", "migrations"}.intersection(path.relative_to(ROOT).parts)
}
SHARED_CLASS_NAMES = {
    "DatabaseWrapper": {"accounts.sqlite_pool.base", "client.database"},  # Django requires it.
    # Each adapter of the Python client offers the same public classes.
    "Admin": {"client.admin", "client.asyncio", "client.blocking", "client.twisted"},
    "Database": {"client.database", "client.blocking", "client.twisted", "app.execution.database"},
    "Stream": {"client.watches", "client.blocking", "client.twisted"},
    # The first is public, and the name of the second is its tag in messages between nodes.
    "Written": {"client.database", "core.protocol.calls.results"},
}
REFERENCE = re.compile(r":(?:attr|class|data|exc|func|meth|mod):`~?([\w.]+)`")
LITERAL_ATTRIBUTE = re.compile(r"``([A-Z][a-z]\w+\.\w+)(?:\(\))?``")


@cache
def tree_of(module: str) -> ast.Module:
    return ast.parse(PATHS[module].read_text())


@cache
def classes() -> dict[str, dict[str, ast.ClassDef]]:
    """Return the top-level classes of the package, by name and then by module."""
    found: dict[str, dict[str, ast.ClassDef]] = defaultdict(dict)
    for module in PATHS:
        for node in tree_of(module).body:
            if isinstance(node, ast.ClassDef):
                found[node.name][module] = node
    return dict(found)


@cache
def names_in(scope: ast.Module | ast.ClassDef) -> set[str]:
    """Return the names that a module or a class defines, imports or inherits."""
    names = set()
    for node in ast.walk(scope):
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                names.add(node.name)
            case ast.Name(id=name, ctx=ast.Store()) | ast.Attribute(attr=name, ctx=ast.Store()):
                names.add(name)
            case ast.alias():
                names.add(node.asname or node.name)
    for base in getattr(scope, "bases", ()):
        base_name = ast.unparse(base).partition("[")[0].rpartition(".")[2]
        for parent in classes().get(base_name, {}).values():
            if parent is not scope and base_name != getattr(scope, "name", None):
                names |= names_in(parent)
    return names


def resolves(reference: str, module: str) -> bool:
    """Whether a reference in a docstring of a module names something that exists."""
    first, *rest = reference.lstrip(".").split(".")
    if first == "nuntwist":
        module = first
        while rest and f"{module}.{rest[0]}" in PATHS:
            module += "." + rest.pop(0)
        if not rest:
            return True
        return rest[0] in names_in(tree_of(module)) and resolves(".".join(rest), module)
    if first in classes():
        return not rest or any(rest[0] in names_in(node) for node in classes()[first].values())
    is_external = first in {*sys.stdlib_module_names, "twisted"} or hasattr(builtins, first)
    return is_external or first in names_in(tree_of(module)) or f"{module}.{first}" in PATHS


def test_no_two_classes_have_the_same_name() -> None:
    """A private class is exempt, because only its own module uses it."""
    shared = {
        name: {module.removeprefix("nuntwist.") for module in modules}
        for name, modules in classes().items()
        if len(modules) > 1 and not name.startswith("_")
    }
    assert shared == SHARED_CLASS_NAMES


def test_no_two_attributes_share_an_assignment() -> None:
    """A local alias, as in ``peers = self.peers = Peers()``, is allowed."""
    shared = []
    for module in PATHS:
        for parent in ast.walk(tree_of(module)):
            attribute = ast.Name if isinstance(parent, ast.ClassDef | ast.Module) else ast.Attribute
            for node in ast.iter_child_nodes(parent):
                if not isinstance(node, ast.Assign):
                    continue
                if sum(isinstance(target, attribute) for target in node.targets) > 1:
                    shared.append(f"{module}: {ast.unparse(node)}")
    assert not shared, "\n".join(shared)


def test_the_references_in_docstrings_resolve() -> None:
    broken = []
    for module, path in PATHS.items():
        source = path.read_text()
        references = REFERENCE.findall(source) + LITERAL_ATTRIBUTE.findall(source)
        broken += [f"{module}: {name}" for name in references if not resolves(name, module)]
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    "reference",
    ["Output.missing", "Missing", "nuntwist.core.sessions.missing", "nuntwist.errors.Output"],
)
def test_a_broken_reference_is_detected(reference: str) -> None:
    assert not resolves(reference, "nuntwist.core.sessions.delivery")


def test_the_header_of_each_folder_names_all_its_modules() -> None:
    missing = []
    for module in PATHS:
        package, _, name = module.rpartition(".")
        if "." in package and name != "__main__":
            header = ast.get_docstring(tree_of(package)) or ""
            if not re.search(rf"\b{name}\b", header):
                missing.append(module)
    assert not missing, "\n".join(missing)


def test_the_paths_in_the_table_of_features_exist() -> None:
    text = (ROOT / "docs/architecture.md").read_text()
    section = text.partition("\n| feature | start with |")[2].partition("\n## ")[0]
    paths = re.findall(r"`([^`]+)`", section.partition("|---|")[2])
    assert paths
    assert [path for path in paths if not (ROOT / "nuntwist" / path).exists()] == []


def test_a_visitor_is_not_called_an_end_user() -> None:
    synonym = re.compile(r"\bend[\s#-]+users?\b", re.IGNORECASE)
    assert [module for module, path in PATHS.items() if synonym.search(path.read_text())] == []
