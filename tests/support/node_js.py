"""Finds Node.js for the tests that need no package from npm."""

import shutil
import subprocess
from pathlib import Path

import pytest

OLDEST = 26
INTERNAL_ERRORS = Path(__file__).with_name("internal_errors.mjs")
"""Pass this module to ``--import``, so that an internal error of the client fails the test."""


def node_js() -> str:
    """Return the path of Node.js. The test is skipped where it is missing or too old."""
    path = shutil.which("node")
    if path is not None:
        major, *_ = subprocess.check_output([path, "--version"], text=True)[1:].split(".")
        if int(major) >= OLDEST:
            return path
    pytest.skip("the tests of the JavaScript client need Node.js 26 or later")
