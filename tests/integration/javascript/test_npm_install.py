"""The contents of the npm package, its README, and its installation beside old peers."""

import io
import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from nuntwist.cli.app.pack import PACKAGE_FILE, npm_package
from tests.support.documents import block
from tests.support.npm import WEB, run
from tests.support.processes.harness import Process, wait_until

pytestmark = pytest.mark.skipif(shutil.which("npm") is None, reason="npm is not installed")

README = WEB / "README.md"
OLD_PEERS = {"react": "16.14.0", "@tanstack/db": "0.5.0", "yjs": "13.5.0", "y-protocols": "1.0.0"}
OLD_COLLECTION = """
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
nuntwistCollectionOptions({ db: null, pattern: "cards/*" }).sync.sync({ markReady() {} });
"""
OLD_PROVIDER = """
import { NuntwistProvider } from "nuntwist/yjs";
try { new NuntwistProvider({}, "notes/1", {}); } catch {}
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


def test_npm_and_the_command_line_pack_the_same_files() -> None:
    (packed,) = json.loads(run(WEB, "npm", "pack", "--dry-run", "--json"))
    names = {f"package/{file['path']}" for file in packed["files"]}
    assert "package/README.md" in names
    with tarfile.open(fileobj=io.BytesIO(npm_package())) as archive:
        assert set(archive.getnames()) == names


def test_the_readme_lists_each_entry_point() -> None:
    listed = re.findall(r'^\| `"nuntwist(.*?)"` ', README.read_text(), re.MULTILINE)
    exports = json.loads((WEB / "package.json").read_text())["exports"]
    assert [f".{path}" for path in listed] == list(exports)


def test_the_example_of_the_readme_runs_beside_old_peers(old_project: Path, tmp_path: Path) -> None:
    example = block(README, "js", "Example")
    output = tmp_path / "output"
    command = ["node", "visit.mjs"]
    environment = os.environ | {"TOKEN": "app-token", "NO_COLOR": "1"}
    with Process(tmp_path / "node") as node, output.open("w") as file:
        node.create("app", "app-token")
        address = "{}:{}".format(*node.address("HTTP"))
        (old_project / "visit.mjs").write_text(example.replace("127.0.0.1:3013", address))
        with subprocess.Popen(command, cwd=old_project, env=environment, stdout=file) as program:
            try:
                wait_until(lambda: output.read_text() == "visits: 1\n", "the first visit")
                node.admin("use-db app app-token", "increment visits")
                wait_until(lambda: output.read_text().endswith("visits: 2\n"), "the second visit")
            finally:
                program.kill()


def run_script(project: Path, script: str) -> subprocess.CompletedProcess[str]:
    command = ["node", "--input-type=module", "--eval", script]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=300)


def test_the_hooks_name_the_version_of_react_that_they_need(old_project: Path) -> None:
    failed = run_script(old_project, 'import "nuntwist/react";')
    assert "Error: nuntwist/react needs React 18 or later, not 16.14.0\n" in failed.stderr


def test_the_hooks_accept_a_library_that_has_them_under_an_old_version(
    old_project: Path, tmp_path: Path
) -> None:
    """Preact does that before its release 10.24."""
    project = shutil.copytree(old_project, tmp_path / "project")
    (project / "node_modules/react/index.js").write_text(
        'exports.version = "17.0.2"; exports.useSyncExternalStore = () => {};'
    )
    imported = run_script(project, 'import "nuntwist/react";')
    assert imported.returncode == 0, imported.stderr


@pytest.mark.parametrize(
    ("script", "warning"),
    [
        (OLD_COLLECTION, "nuntwist/tanstack needs @tanstack/db 0.15 or later"),
        (OLD_PROVIDER, "nuntwist/yjs needs Yjs 13.6"),
    ],
    ids=["tanstack", "yjs"],
)
def test_a_binding_warns_of_an_old_version(old_project: Path, script: str, warning: str) -> None:
    ended = run_script(old_project, script)
    assert (ended.returncode, ended.stderr) == (0, f"{warning}\n")
