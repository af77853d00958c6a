"""Tests are where a reader and the Makefile look for them, and none imports another."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"
# A regex, unlike a parser, also finds imports in scripts that tests pass to child processes.
IMPORT = re.compile(r"^\s*(?:from [\w.]+ )?import (?:\([^)]*\)|[^#\n]*)", re.MULTILINE)
TEST_MODULE = r"\b(?:test_\w+|conftest)\b"


def imports(source: str, pattern: str) -> list[str]:
    """Return the import statements of a source text that contain a pattern."""
    return [found.strip() for found in IMPORT.findall(source) if re.search(pattern, found)]


def offenders(folder: Path, pattern: str) -> dict[Path, list[str]]:
    """Return the files below a folder that have such imports, each with its statements."""
    found = {path: imports(path.read_text(), pattern) for path in folder.rglob("*.py")}
    return {path: statements for path, statements in found.items() if statements}


def test_nothing_imports_a_test() -> None:
    assert offenders(TESTS, TEST_MODULE) == {}


@pytest.mark.parametrize(
    "source",
    [
        "from tests.unit.storage.test_recovery import state",
        "from tests.integration import (\n    test_browser,\n)",
        "def f():\n    import tests.unit.test_docs as docs",
        "from .conftest import Start",
    ],
)
def test_an_import_of_a_test_is_found(source: str) -> None:
    assert imports(source, TEST_MODULE) != []


def test_the_package_imports_nothing_from_the_tests() -> None:
    assert offenders(ROOT / "nuntwist", r"(?:from|import) tests\b") == {}


def test_only_the_plugin_and_the_conformance_suites_import_pytest() -> None:
    found = offenders(ROOT / "nuntwist", r"\bpytest\b|\bconformance\b")
    del found[ROOT / "nuntwist/pytest_plugin.py"]
    # These files are copied into new applications, and the package never imports them.
    for template in ("plain", "accounts"):
        del found[ROOT / "nuntwist/cli/app/templates" / template / "test_app.py"]
    assert {path.parent for path in found} == {ROOT / "nuntwist/testing/conformance"}


def test_each_folder_of_unit_tests_is_a_folder_of_the_package() -> None:
    unit = TESTS / "unit"
    folders = {path.parent.relative_to(unit) for path in unit.rglob("test_*.py")}
    assert [folder for folder in folders if not (ROOT / "nuntwist" / folder).is_dir()] == []


def test_the_makefile_runs_each_folder_with_tests_once() -> None:
    lines = re.findall(r"^(?:IN_MEMORY|INTEGRATION) := .*", (ROOT / "Makefile").read_text(), re.M)
    folders = {path.relative_to(TESTS).parts[0] for path in TESTS.rglob("test_*.py")}
    assert sorted(re.findall(r"tests/(\w+)", " ".join(lines))) == sorted(folders)
