"""Runs each ``*.test.mjs`` file of this folder. These tests need neither a node nor a package.

``npm test`` runs the same files. ``make test`` leaves those named ``*.slow.test.mjs`` to
``make test-long``.
"""

import subprocess
from pathlib import Path

import pytest

from tests.support.node_js import node_js

FILES = [
    pytest.param(path, id=path.name, marks=pytest.mark.many_cases if ".slow." in path.name else ())
    for path in sorted(Path(__file__).parent.glob("*.test.mjs"))
]


@pytest.mark.parametrize("path", FILES)
def test_each_file_of_javascript_tests_passes(path: Path) -> None:
    done = subprocess.run([node_js(), "--test", path], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout
