"""The files that ``nun-db domain`` writes, tested without systemd, Docker or a real domain."""

import re
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from nuntwist.cli.app.init import TEMPLATES
from nuntwist.cli.domain.command import TEMPLATES as FILES
from nuntwist.client import Admin, connect
from tests.support.browsers.domain import caddy
from tests.support.documents import ROOT
from tests.support.processes.harness import LIMIT, PASSWORD, USER, Process
from tests.support.processes.ports import free_ports

CREDENTIALS = {"NUN_USER": USER, "NUN_PWD": PASSWORD}
BEARER = {"Authorization": "Bearer tok"}
NAVIGATION = {"Accept": "text/html"}


def settings(releases: Path) -> dict[str, str]:
    """Create the release ``v1``, and return the shipped settings for a node that serves it."""
    shutil.copytree(TEMPLATES / "plain", releases / "v1")
    (releases / "current").symlink_to("v1")
    text = (FILES / "node.env").read_text().replace("3013", str(free_ports(1)[0]))
    return CREDENTIALS | dict(
        re.findall(r"(NUN_\w+)=(.*)", text.replace("/srv/app", str(releases)))
    )


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    place = tmp_path_factory.mktemp("releases")
    with Process(place / "node", variables=settings(place)) as node:
        (place / "v1/public/200.html").write_text("deep link")
        (place / "v1/public/assets").mkdir()
        (place / "v1/public/assets/app-B3x9kPq1.js").write_text("// a script\n" * 500)
        (place / "v1/public/assets/prices.pdf").touch()
        node.create("app")
        yield node


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A temporary directory for the files of the Caddy proxy."""
    return tmp_path_factory.mktemp("caddy")


@pytest.fixture(scope="module")
def web(proxy: Path, node: Process) -> Iterator[httpx.Client]:
    (port,) = free_ports(1)
    address = node.variables["NUN_HTTP_ADDR"]
    with caddy(proxy, port, NODE_ADDRESS=address) as trust:
        transport = httpx.HTTPTransport(verify=trust, local_address="127.0.0.9")
        url = f"https://localhost:{port}"
        with httpx.Client(base_url=url, transport=transport, timeout=LIMIT) as client:
            yield client


def test_deep_links_get_the_page_but_scripts_and_api_paths_do_not(web: httpx.Client) -> None:
    assert web.get("/room/7", headers=NAVIGATION).text == "deep link"
    for path in ("/room/app.js", "/v1/missing"):
        assert web.get(path, headers=NAVIGATION).status_code == 404


def test_only_assets_that_exist_are_cached(web: httpx.Client) -> None:
    headers = web.get("/assets/app-B3x9kPq1.js", headers={"Accept-Encoding": "gzip"}).headers
    assert headers["content-encoding"] == "gzip"
    assert headers["cache-control"] == "public, max-age=31536000, immutable"
    for path in ("/", "/assets/app-2.js", "/assets/missing", "/assets/prices.pdf"):
        assert "max-age" not in web.get(path, headers=NAVIGATION).headers.get("cache-control", "")


@pytest.mark.parametrize("path", ["/metrics", "/metrics?a", "/%6detrics", "/metrics/"])
def test_metrics_are_hidden(web: httpx.Client, node: Process, path: str) -> None:
    direct = f"http://{node.variables['NUN_HTTP_ADDR']}/metrics"
    assert httpx.get(direct, auth=(USER, PASSWORD), trust_env=False).status_code == 200
    assert web.get(path, auth=(USER, PASSWORD)).status_code == 404


def test_caddy_does_not_buffer_server_sent_events(web: httpx.Client) -> None:
    with web.stream("GET", "/v1/db/app/events?watch=news", headers=BEARER) as stream:
        web.put("/v1/db/app/keys/news", json="fresh", headers=BEARER).raise_for_status()
        assert any("fresh" in line for line in stream.iter_lines())


def test_a_websocket_and_a_large_body_reach_the_node(web: httpx.Client, proxy: Path) -> None:
    value = "x" * 500_000
    web.put("/v1/db/app/keys/large", json=value, headers=BEARER).raise_for_status()
    authority = proxy / "caddy/pki/authorities/local/root.crt"
    with connect(str(web.base_url), "app", token="tok", ca_file=str(authority)) as db:
        assert db.get("large") == value


def test_the_node_sees_the_real_client_address_despite_a_forged_header(
    web: httpx.Client, node: Process
) -> None:
    forged = {"Authorization": "Bearer wrong", "X-Forwarded-For": "10.1.1.1"}
    assert web.get("/v1/db/app/keys/a", headers=forged).status_code == 401
    admin = Admin(f"http://{node.variables['NUN_HTTP_ADDR']}", USER, PASSWORD)
    assert admin.refusals()[0]["address"] == "127.0.0.9"


def test_the_recipe_for_tls_without_caddy_serves_everything(tmp_path: Path) -> None:
    key = "-newkey rsa:2048 -nodes -keyout privkey.pem"
    name = "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    command = f"openssl req -x509 {key} {name} -out cert.pem && cp cert.pem chain.pem"
    subprocess.run(["sh", "-c", command], cwd=tmp_path, check=True)
    (port,) = free_ports(1)
    page = (ROOT / "docs/operations/node.md").read_text()
    (address,) = re.findall(r"NUN_HTTP_ADDR=(.*ssl:443.*)", page)
    address = address.replace(":3013", ":0").replace(":443", f":{port}:interface=127.0.0.1")
    variables = {"NUN_HTTP_ADDR": address.replace("/etc/nuntwist", str(tmp_path))}
    url = f"https://localhost:{port}"
    authority = str(tmp_path / "cert.pem")
    trust = ssl.create_default_context(cafile=authority)
    with Process(tmp_path / "node", variables=settings(tmp_path) | variables):
        Admin(url, USER, PASSWORD, ca_file=authority).create_database("app", "tok")
        for path in ("/app.js", "/console", "/v1/db/app/keys?pattern=*"):
            httpx.get(url + path, headers=BEARER, verify=trust, trust_env=False).raise_for_status()
