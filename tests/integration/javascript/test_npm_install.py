"""npm installs the package beside any version of its optional peers."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from nuntwist.cli.app.pack import PACKAGE_FILE, npm_package
from tests.support.npm import run

pytestmark = pytest.mark.skipif(shutil.which("npm") is None, reason="npm is not installed")

OLD_PEERS = {"react": "16.14.0", "@tanstack/db": "0.5.0", "yjs": "13.5.0", "y-protocols": "1.0.0"}
OLD_COLLECTION = """
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
nuntwistCollectionOptions({ db: null, pattern: "cards/*" }).sync.sync({ markReady() {} });
"""
OLD_PROVIDER = """
import { NuntwistProvider } from "nuntwist/yjs";
new NuntwistProvider({}, "notes/1", {});
"""


@pytest.fixture(scope="module")
def old_project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project with stubs of old peers, in which npm has installed the package."""
    project = tmp_path_factory.mktemp("old_peers")
    for name, version in OLD_PEERS.items():
        stub = project / "node_modules" / name
        stub.mkdir(parents=True)
        exports = {".": "./index.js", "./awareness": "./index.js"}
        manifest = {"name": name, "version": version, "exports": exports}
        (stub / "package.json").write_text(json.dumps(manifest))
        (stub / "index.js").write_text(f'exports.version = "{version}"; exports.Awareness = null;')
    (project / "package.json").write_text(json.dumps({"dependencies": OLD_PEERS}))
    (project / PACKAGE_FILE).write_bytes(npm_package())
    run(project, "npm", "install", "--offline", "--no-audit", "--no-fund", f"./{PACKAGE_FILE}")
    return project


def test_the_client_loads_beside_old_peers(old_project: Path) -> None:
    script = 'import { connect } from "nuntwist"; console.log(typeof connect);'
    assert run(old_project, "node", "--input-type=module", "--eval", script) == "function\n"


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ('import "nuntwist/react";', "nuntwist/react needs React 18 or later, not 16.14.0"),
        (OLD_COLLECTION, "nuntwist/tanstack needs @tanstack/db 0.15 or later"),
        (OLD_PROVIDER, "nuntwist/yjs needs Yjs 13.6"),
    ],
    ids=["react", "tanstack", "yjs"],
)
def test_a_binding_names_the_version_that_it_needs(
    old_project: Path, script: str, message: str
) -> None:
    command = ["node", "--input-type=module", "--eval", script]
    failed = subprocess.run(command, cwd=old_project, capture_output=True, text=True, timeout=300)
    assert f"Error: {message}\n" in failed.stderr
