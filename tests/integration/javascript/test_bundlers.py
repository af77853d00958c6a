"""The packed npm package, bundled by the common bundlers and run in a browser."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browsers.browser import SECONDS
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.npm import add_nuntwist, link_packages, run
from tests.support.processes.harness import Process, wait_until

APPLICATION = """
import { connect } from "nuntwist";
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
import { NuntwistProvider } from "nuntwist/yjs";
Object.assign(window, { connect, nuntwistCollectionOptions, NuntwistProvider });
"""
WEBPACK = """
const output = { path: require("path").resolve(process.argv[2]) };
require("webpack")({ mode: "production", output }, (error, stats) => {
  if (error) throw error;
  if (stats.hasErrors() || stats.hasWarnings()) throw new Error(stats.toString());
});
"""
ESBUILD = "node_modules/.bin/esbuild main=src/index.js --bundle --minify"
ROLLUP = "node_modules/.bin/rollup main=src/index.js --plugin node-resolve={browser:true}"
BUILDS = {
    "webpack": ("node webpack.cjs OUT", "text/javascript"),
    "esbuild": (f"{ESBUILD} --outdir=OUT", "text/javascript"),
    "esbuild-modules": (f"{ESBUILD} --format=esm --splitting --outdir=OUT", "module"),
    "rollup": (f"{ROLLUP} --failAfterWarnings --dir OUT", "module"),
    "vite": ("node_modules/.bin/vite build --base=./ --outDir OUT", None),
}
"""For each bundler, the build command and the script's type (None if the bundler writes the
HTML)."""

WRITE = """async ([settings, key]) => {
  const db = connect({ database: "board", token: "board-token", persist: true, ...settings });
  db.watch(key, () => {});
  await db.increment(key);
  return { value: await db.get(key), durable: db.durable };
}"""
READ_CACHE = """(key) => new Promise((done) => {
  const db = connect({ database: "board", token: "board-token", persist: true });
  db.watch(key, (value, changed, prefixes, { fromCache }) => {
    done(fromCache && value);
    db.close();
  });
})"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    project = tmp_path_factory.mktemp("bundlers")
    link_packages(project)
    add_nuntwist(project)
    (project / "dist").mkdir()
    (project / "src").mkdir()
    (project / "src/index.js").write_text(APPLICATION)
    (project / "index.html").write_text('<script type="module" src="src/index.js"></script>')
    (project / "webpack.cjs").write_text(WEBPACK)
    return project


@pytest.fixture(scope="module")
def origin(project: Path) -> Iterator[str]:
    """The origin of a node that serves the builds."""
    with Process(project / "node", variables={"NUN_PUBLIC_DIR": str(project / "dist")}) as node:
        node.create("board", "board-token")
        yield "http://{}:{}".format(*node.address("HTTP"))


@pytest.mark.sample(2)
@pytest.mark.parametrize("name", BUILDS)
def test_a_bundle_connects_and_loads_the_cache(
    browser: Any, project: Path, origin: str, name: str
) -> None:
    command, script_type = BUILDS[name]
    run(project, *command.replace("OUT", f"dist/{name}").split())
    if script_type:
        html = f'<meta charset="utf-8"><script type="{script_type}" src="main.js"></script>'
        (project / "dist" / name / "index.html").write_text(html)

    with browser.new_context() as context:
        context.set_default_timeout(SECONDS * 1000)
        page = context.new_page()
        page.goto(f"{origin}/{name}/")
        for count, settings in enumerate([{"url": origin}, {"url": "/"}, {}], start=1):
            assert page.evaluate(WRITE, [settings, name]) == {"value": count, "durable": True}
        # The code of the cache is imported on demand, so most bundlers put it into another file.
        wait_until(lambda: page.evaluate(READ_CACHE, name) == 3, "the value to be cached")
