"""The make targets that select tests with TESTS, and mutants with SINCE."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutation.changes import changed_lines
from tests.support.documents import ROOT
from tests.support.processes.harness import clean_environment

SOURCE = """\
def limits():
    return [
        10,
        20,
    ]
"""
TESTS_OF_SOURCE = """
import signal
import pytest
from nuntwist import old

# Pytest does this for each package that has a plugin for it.
pytest.register_assert_rewrite("nuntwist.new")

def test_hangs():
    signal.raise_signal(signal.SIGALRM)

def test_old():
    assert old.limits() == [10, 30]

def test_imported_late():
    from nuntwist import new
    assert new.limits()[0] == 10
"""


def make(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run make with the packages of this process, and without installing them again."""
    installed = [f"VENV={sys.prefix}", f"--old-file={sys.prefix}/.test-installed"]
    return subprocess.run(
        ["make", "-f", ROOT / "Makefile", *installed, *arguments],
        cwd=folder,
        env=clean_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def git(*arguments: str) -> None:
    author = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"]
    subprocess.run(["git", *author, *arguments], check=True)


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change into a repository with one commit, and return the folder of its package."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    package = Path("nuntwist")
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "old.py").write_text(SOURCE)
    git("init")
    git("add", ".")
    git("commit", "-m", "First")
    return package


def test_the_short_loop_of_contributing_selects_tests() -> None:
    guide = (ROOT / "CONTRIBUTING.md").read_text()
    commands = re.findall(r"make (test-unit .*)", guide)
    assert commands
    for command in commands:
        result = make(ROOT, "PYTEST_ADDOPTS=--collect-only", *shlex.split(command, comments=True))
        assert result.returncode == 0, result.stdout


@pytest.mark.parametrize(
    "target", ["test-unit", "test", "test-long", "test-system", "campaign", "mutate"]
)
def test_a_target_runs_only_the_named_tests(target: str) -> None:
    commands = make(ROOT, "--dry-run", target, "TESTS=tests/chosen", "ARGS=--exitfirst").stdout
    assert re.findall(r"tests/\w+", commands) == ["tests/chosen"]
    assert "--exitfirst" in commands
    assert "mypy" not in commands


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("test-unit TESTS=tests/unit/typo", "not found: tests/unit/typo"),
        ("test-unit TESTS=tests/unit/test_layout.py ARGS=-ktypo", "no test is selected"),
        ("--dry-run coverage TESTS=tests/unit", "TESTS works only with"),
    ],
)
def test_a_wrong_selection_fails(arguments: str, message: str) -> None:
    result = make(ROOT, *arguments.split())
    assert result.returncode != 0
    assert message in result.stdout


def test_only_changed_lines_and_new_files_are_mutated(
    package: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    shutil.copytree(ROOT / "tests/mutation", "tests/mutation")
    Path("tests/__init__.py").touch()
    Path("test_limits.py").write_text(TESTS_OF_SOURCE)
    (package / "old.py").write_text(SOURCE.replace("20", "30"))
    (package / "new.py").write_text(SOURCE)
    result = make(tmp_path, "mutate", "SINCE=HEAD", "TESTS=test_limits.py")
    assert sorted(re.findall(r".* -> \d+", result.stdout)) == [
        "killed nuntwist/new.py:2: 10 -> 11",
        "killed nuntwist/old.py:2: 30 -> 31",
        "survived nuntwist/new.py:2: 20 -> 21",
    ], result.stdout
    assert re.findall(r"Left out.*::(.*)", result.stdout) == ["test_hangs"]
    assert result.returncode != 0


def test_a_moved_file_has_only_its_committed_and_uncommitted_changes(package: Path) -> None:
    moved = package / "net/moved.py"
    moved.parent.mkdir()
    git("mv", "nuntwist/old.py", str(moved))
    moved.write_text(f"a = 1\nb = 2\n{SOURCE}")
    git("commit", "-am", "Second")
    moved.write_text(f"a = 1\nb = 2\n{SOURCE}c = 3\n")
    assert changed_lines("HEAD~1") == {moved: {1, 2, 8}}


def test_an_unknown_revision_is_refused(package: Path) -> None:
    with pytest.raises(pytest.UsageError, match=r"cannot list the changes.*typo"):
        changed_lines("typo")


def test_deletions_and_other_files_are_no_changed_lines(package: Path) -> None:
    (package / "old.py").unlink()
    (package / "client.js").write_text("1")
    Path("test_limits.py").write_text(TESTS_OF_SOURCE)
    with pytest.raises(pytest.UsageError, match=r"no line .* has changed since HEAD"):
        changed_lines("HEAD")
