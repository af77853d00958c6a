"""A fixture with the code of the previous release, from the history of the repository."""

import subprocess
from pathlib import Path

import pytest

from tests.support.processes.harness import ROOT

PREVIOUS_RELEASE = "63dc67555d71ae9d386872af3001876d2c6fefed"
"""The commit of release 3.0.0."""
CROWD = "tests/integration/javascript/crowd.mjs"
"""A program that runs 200 JavaScript clients of the release in whose folder it is."""

rolling_changes = pytest.mark.parametrize(
    ("primary_turn", "is_downgrade"),
    [(0, False), (2, False), (1, True)],
    ids=["primary first", "primary last", "downgrade"],
)
"""The cases of a change of the release on three nodes; ``primary_turn`` counts from 0."""


@pytest.fixture(scope="module")
def previous_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with the code of the previous release."""
    folder = tmp_path_factory.mktemp("previous-release")
    extract_commit(PREVIOUS_RELEASE, folder, CROWD)
    return folder


def extract_commit(commit: str, folder: Path, *more_paths: str) -> None:
    """Put the packages of a commit into a folder, which can then be the ``PYTHONPATH``."""
    if not (ROOT / ".git").exists() or (ROOT / ".git/shallow").exists():
        pytest.skip("this checkout lacks the history of the repository")
    command = ["git", "archive", commit, "nuntwist", "twisted", *more_paths]
    archive = subprocess.check_output(command, cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
