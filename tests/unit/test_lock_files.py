"""The lock files pin every version, and work with any registry and on any platform."""

import json
import tomllib
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from nuntwist import __version__
from tests.support.documents import ROOT

EXAMPLES = sorted(path.parent for path in ROOT.glob("examples/*/package.json"))
OF_TESTS = sorted(path.parent for path in ROOT.glob("tests/integration/javascript/*/package.json"))
OWN_PACKAGE = "node_modules/nuntwist"
projects = pytest.mark.parametrize(
    "project", [ROOT, *OF_TESTS, *EXAMPLES], ids=lambda project: str(project.relative_to(ROOT))
)


def locked(project: Path) -> dict[str, Any]:
    """Return the packages of a lock file by their paths. The empty path is the project itself."""
    return json.loads((project / "package-lock.json").read_text())["packages"]


@projects
def test_a_lock_file_has_checksums_and_no_download_addresses(project: Path) -> None:
    for path, package in locked(project).items():
        if path == OWN_PACKAGE:
            assert package["resolved"] == "file:../../nuntwist/web"
        elif path:
            assert "resolved" not in package, path
            assert "integrity" in package, path


@projects
def test_a_lock_file_agrees_with_its_manifest(project: Path) -> None:
    manifest = json.loads((project / "package.json").read_text())
    for group in ("dependencies", "devDependencies"):
        assert locked(project)[""].get(group) == manifest.get(group)


@projects
def test_a_lock_file_has_the_programs_for_all_platforms(project: Path) -> None:
    """Native binaries are optional dependencies, which npm silently omits if a download fails."""
    packages = locked(project)
    names = {path.rpartition("node_modules/")[2] for path in packages}
    for path, package in packages.items():
        assert set(package.get("optionalDependencies", ())) - names == set(), path


def test_the_examples_lock_this_release() -> None:
    """If this fails, run ``npm install ../../nuntwist/web`` in each example."""
    assert {locked(example)[OWN_PACKAGE]["version"] for example in EXAMPLES} == {__version__}


def applies(requirement: Requirement) -> bool:
    return requirement.marker is None or requirement.marker.evaluate()


def test_each_python_dependency_is_pinned_within_its_range() -> None:
    """If this fails, run ``make pins UPGRADE=``."""
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pins = [Requirement(line) for line in lines if not line.startswith("#")]
    versions = {}
    for pin in filter(applies, pins):
        (specifier,) = pin.specifier
        assert specifier.operator == "=="
        versions[pin.name] = specifier.version
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    for group in (project["dependencies"], *project["optional-dependencies"].values()):
        for dependency in filter(applies, map(Requirement, group)):
            assert versions[canonicalize_name(dependency.name)] in dependency.specifier, dependency
