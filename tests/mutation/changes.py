"""Asks git which lines of the package have changed since a revision."""

import re
import subprocess
from pathlib import Path

import pytest

SOURCE_FILES = "nuntwist/*.py"
"""A pathspec of git, in which the star also matches slashes."""


def changed_lines(revision: str) -> dict[Path, set[int]]:
    """Return the numbers of the added or changed lines of each file in the working tree.

    :raises pytest.UsageError: if git does not know the revision, or if no line has changed.
    """
    changes = _tracked_changes(revision)
    for name in _git("ls-files", "--others", "--exclude-standard", SOURCE_FILES):
        path = Path(name)
        line_count = len(path.read_bytes().splitlines())
        changes[path] = set(range(1, line_count + 1))
    if not any(changes.values()):
        raise pytest.UsageError(f"no line of Python in nuntwist/ has changed since {revision}")
    return changes


def _tracked_changes(revision: str) -> dict[Path, set[int]]:
    # Unlike `git diff`, this command does not depend on the user's settings for its format.
    diff = _git("diff-index", "--unified=0", "--find-renames", revision, "--", SOURCE_FILES)
    changes: dict[Path, set[int]] = {}
    for line in diff:
        if line.startswith("+++ b/"):
            path = Path(line.removeprefix("+++ b/"))
            changes[path] = set()
        elif hunk := re.match(r"@@ \S+ \+(?P<first>\d+)(,(?P<count>\d+))? @@", line):
            first = int(hunk["first"])
            count = int(hunk["count"] or 1)
            if count:
                changes[path].update(range(first, first + count))
    return changes


def _git(*arguments: str) -> list[str]:
    try:
        result = subprocess.run(["git", *arguments], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise pytest.UsageError("SINCE needs git, which is not installed") from None
    if result.returncode != 0:
        raise pytest.UsageError(f"git cannot list the changes: {result.stderr.strip()}")
    return result.stdout.splitlines()
