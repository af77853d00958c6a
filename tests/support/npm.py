"""The packages from npm that tests use, in the versions of ``package-lock.json``.

They are installed once, into ``node_modules`` at the root of the repository, and all tests and
later runs share them. Tests must not change anything there.
"""

import fcntl
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from nuntwist.cli.app.pack import PACKAGE_FILE, npm_package
from tests.support.documents import ROOT
from tests.support.processes.command_line import nun_db

WEB = ROOT / "nuntwist" / "web"
BUILT = shutil.ignore_patterns("node_modules", "dist")
"""The build outputs to ignore when an example is copied."""


def run(directory: Path, *command: str, **variables: str) -> str:
    """Run a command with more environment variables, and return its output. It must succeed."""
    done = subprocess.run(
        command,
        cwd=directory,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def install(project: Path) -> Path:
    """Install a project's locked dependencies, if needed, and return its ``node_modules``.

    The test is skipped where there is no npm.
    """
    if shutil.which("npm") is None:
        pytest.skip("npm is not installed")
    modules = project / "node_modules"
    stamp = modules / ".installed"
    with (project / "package.json").open("rb") as manifest:
        # Several processes of pytest may get here at the same time.
        fcntl.flock(manifest, fcntl.LOCK_EX)
        wanted = manifest.read() + (project / "package-lock.json").read_bytes()
        if not stamp.exists() or stamp.read_bytes() != wanted:
            run(project, "npm", "ci", "--include=dev", "--no-audit", "--no-fund")
            stamp.write_bytes(wanted)
    return modules


def link_packages(project: Path) -> None:
    """Create a ``node_modules`` in ``project`` that links to the shared packages and programs."""
    shared = install(ROOT)
    (project / "node_modules").mkdir()
    for path in [shared / ".bin", *shared.glob("[!.]*")]:
        (project / "node_modules" / path.name).symlink_to(path)


def add_nuntwist(project: Path) -> str:
    """Pack the npm package, unpack it into a project, and return the name of the archive."""
    (project / PACKAGE_FILE).write_bytes(npm_package())
    run(project, "tar", "-xzf", PACKAGE_FILE)
    (project / "package").rename(project / "node_modules" / "nuntwist")
    return PACKAGE_FILE


def build_react_template(project: Path, *options: str) -> None:
    """Write the React template into a folder, install its packages, and build it."""
    assert nun_db("init", "--template", "react", *options, str(project)).returncode == 0
    manifest = json.loads((project / "package.json").read_text())
    wanted = manifest["dependencies"] | manifest["devDependencies"]
    link_packages(project)
    run(project, "tar", "-xzf", wanted.pop("nuntwist").removeprefix("file:"))
    (project / "package").rename(project / "node_modules" / "nuntwist")
    tested = json.loads((ROOT / "package.json").read_text())["devDependencies"]
    assert wanted.items() <= tested.items()
    run(project, "npm", "run", "build")
