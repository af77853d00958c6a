"""docs/architecture.md lists the private names of libraries that the package uses."""

import inspect
import pkgutil
import re
import tomllib
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType, ModuleType

import pytest
from twisted.web.http import HTTPChannel

import nuntwist
from tests.support.accounts_server import set_up_django

ROOT = Path(__file__).parents[2]
PRIVATE = r"_[A-Za-z]\w*"
DOCUMENTED = {"_asdict", "_exit", "_field_defaults", "_fields", "_make", "_meta", "_replace"}
"""The names of named tuples, ``os`` and Django models that are public despite their underscore."""
ACCESS = re.compile(
    rf"\.(?<!\bself\.)(?<!\bcls\.)(?<!super\(\)\.)({PRIVATE})|attr\([^,\n]+, \"({PRIVATE})\""
)
IMPORT = re.compile(r"^ *(?:from (?!nuntwist)[\w.]+ )?import (?:\([^)]*\)|.*)", re.MULTILINE)


def accessed_names(source: str) -> set[str]:
    """Return the private names that a module imports or uses on other objects than ``self``."""
    names = {attribute or string for attribute, string in ACCESS.findall(source)}
    names.update(re.findall(rf"\b{PRIVATE}", " ".join(IMPORT.findall(source))))
    return {name for name in names if f"def {name}(" not in source}


def names_in_code(code: CodeType) -> set[str]:
    nested = [names_in_code(value) for value in code.co_consts if isinstance(value, CodeType)]
    return set(code.co_names).union(*nested)


def names_in_class(kind: type) -> set[str]:
    names = set(vars(kind))
    for member in vars(kind).values():
        function = member.fget if isinstance(member, property) else member
        if isinstance(function, FunctionType):
            names |= names_in_code(function.__code__) - function.__globals__.keys()
    return {name for name in names if re.fullmatch(PRIVATE, name)}


def inherited_names(kind: type) -> set[str]:
    """Return the private names that a class or its mixins share with the classes of a library.

    This also finds an attribute that has the name of a library's attribute by accident.
    """
    ours: set[str] = set()
    theirs: set[str] = set()
    for base in kind.__mro__:
        package = base.__module__.partition(".")[0]
        if base is kind or package == "nuntwist":
            ours |= names_in_class(base)
        elif package not in ("abc", "builtins", "collections", "enum", "typing"):
            # The excluded modules have metaclasses that add private names to each subclass.
            theirs |= names_in_class(base)
    # ABCMeta adds this name to each class.
    return (ours & theirs) - {"_abc_impl"}


def used_names(module: ModuleType) -> set[str]:
    names = accessed_names(Path(inspect.getfile(module)).read_text())
    for value in vars(module).values():
        if isinstance(value, type) and value.__module__ == module.__name__:
            names |= inherited_names(value)
    return names - DOCUMENTED


def listed_rows() -> list[tuple[str, str, str]]:
    """Return the package, the names and the modules of each row of the table."""
    section = (ROOT / "docs/architecture.md").read_text().split("## Private names")[1]
    return re.findall(r"^\| (\w+) \| (`_.*?) \| (.*?) \|", section, re.MULTILINE)


def test_exactly_the_private_names_in_use_are_listed() -> None:
    set_up_django()
    used: dict[str, set[str]] = {}
    for module in pkgutil.walk_packages(nuntwist.__path__, "nuntwist."):
        if not module.name.endswith(".__main__"):
            path = module.name.removeprefix("nuntwist.").replace(".", "/") + ".py"
            used[path] = used_names(import_module(module.name))
    listed: set[str] = set()
    for _, names_cell, modules_cell in listed_rows():
        names = set(re.findall(PRIVATE, names_cell))
        listed |= names
        modules = {path for path in used if used[path] & names}
        assert modules == set(re.findall(r"`(.*?)`", modules_cell)), names
    assert set().union(*used.values()) == listed


def test_no_untested_release_of_a_package_with_private_names_is_allowed() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = project["dependencies"] + project["optional-dependencies"]["accounts"]
    bounds = {re.split(r"[^\w-]", text)[0]: text.partition("<")[2] for text in required}
    constraints = (ROOT / "constraints.txt").read_text()
    for package in {name.lower() for name, _, _ in listed_rows()} - {"python"}:
        pins = re.findall(rf"^{package}==(\d+)\.(\d+)", constraints, re.MULTILINE)
        major, minor = max((int(major), int(minor)) for major, minor in pins)
        assert bounds[package] == f"{major}.{minor + 1}", package


@pytest.mark.parametrize(
    "source",
    [
        "self.reactor._hidden.poll()",
        'getattr(transport, "_hidden", 0)',
        "from twisted.internet._hidden import Port",
        "from twisted.web.http import (\n    Request,\n    _hidden,\n)",
    ],
)
def test_each_form_of_access_to_a_private_name_is_detected(source: str) -> None:
    assert accessed_names(source) == {"_hidden"}


def test_an_override_and_an_inherited_attribute_are_found() -> None:
    class Channel(HTTPChannel):
        def _send100Continue(self) -> None:
            self._own = self._handlingRequest

    assert inherited_names(Channel) == {"_send100Continue", "_handlingRequest"}
