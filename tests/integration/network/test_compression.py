"""``permessage-deflate`` between a worker with TLS and the WebSockets of Chromium and Node."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import LIMIT, Process, no_trace_of_trouble
from tests.support.processes.workers import paused, worker_of

OPEN = """(url) => new Promise((resolve, reject) => {
  globalThis.socket = new WebSocket(url);
  socket.onopen = () => resolve(socket.extensions);
  socket.onerror = reject;
})"""
TALK = """async () => {
  const waiting = [];
  socket.onmessage = (event) => waiting.shift()(JSON.parse(event.data));
  const closed = new Promise((resolve) => (socket.onclose = (event) => resolve(event.code)));
  const call = (method, params) => new Promise((resolve) => {
    waiting.push(resolve);
    socket.send(JSON.stringify({ id: 1, method, params }));
  });
  await call("login", { database: "d", token: "tok" });
  const values = [0, 10, 200, 60000].map(
    (length) => Array.from({ length }, () => Math.random().toString(36)).join("é"));
  values.push(...Array(20).fill("x".repeat(300000)));
  await Promise.all(values.map((value, at) => call("set", { key: `k${at}`, value })));
  const read = await Promise.all(values.map((_, at) => call("get", { key: `k${at}` })));
  socket.send(" ".repeat(2 << 20));
  return [read.every((one, at) => one.result.value === values[at]), await closed];
}"""
AGREED = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    place = tmp_path_factory.mktemp("node")
    key, certificate = Authority(place / "ca").issue(place / "tls")
    endpoint = f"ssl:0:privateKey={key}:certKey={certificate}:interface=127.0.0.1"
    with Process(place, "--workers", "2", variables={"NUN_WS_ADDR": endpoint}) as node:
        node.create("d")
        worker_of(node)
        yield node
        no_trace_of_trouble(node.log)


def url_of(node: Process) -> str:
    return "wss://{}:{}/v1/ws".format(*node.address("WebSocket"))


def test_chromium_exchanges_compressed_messages_within_the_size_limit(
    browser: Any, node: Process
) -> None:
    with browser.new_context(ignore_https_errors=True) as context:
        page = context.new_page()
        page.goto("http://{}:{}/nuntwist.d.ts".format(*node.address("HTTP")))
        with paused(node.pid):
            assert page.evaluate(OPEN, url_of(node)) == AGREED
        assert page.evaluate(TALK) == [True, 1009]


@pytest.mark.skipif(shutil.which("node") is None, reason="Node is not installed")
def test_node_js_exchanges_messages_within_the_size_limit(node: Process) -> None:
    script = f"console.log(JSON.stringify([await ({OPEN})({url_of(node)!r}), await ({TALK})()]))"
    command = ["node", "--input-type=module", "-e", script]
    variables = {**os.environ, "NODE_TLS_REJECT_UNAUTHORIZED": "0"}
    ended = subprocess.run(command, env=variables, capture_output=True, timeout=LIMIT, check=True)
    extensions, outcome = json.loads(ended.stdout)
    # Older releases of Node offer no compression.
    assert extensions in (AGREED, "")
    assert outcome == [True, 1009]
