"""The manual's edits of the Caddyfile of ``nun-db domain``: for a CDN, and for Next.js."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import httpx
import pytest

from nuntwist.cli.domain.command import domain_files
from tests.support.browsers.domain import caddy, served
from tests.support.documents import ROOT
from tests.support.processes.harness import LIMIT, Process
from tests.support.processes.ports import free_ports

DOMAIN_GUIDE = (ROOT / "docs/operations/domain.md").read_text()
NEXTJS_GUIDE = (ROOT / "docs/guide/nextjs.md").read_text()
(NEXTJS_LINES,) = re.findall(r"(?s)```caddyfile\n(.*?)```", NEXTJS_GUIDE)
CDN = "127.0.0.9"


class AccountsServer(BaseHTTPRequestHandler):
    """Responds with the address that it is told for the visitor."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(self.headers["X-Forwarded-For"]).encode())


class PageServer(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"rendered")


@contextmanager
def site(
    place: Path, edit: tuple[str, str], trusted: str, sender: str, directive: str = ""
) -> Iterator[httpx.Client]:
    """Run Caddy with an edited file in front of a node, and yield a client at ``sender``.

    :param directive: a line for each block ``reverse_proxy``.
    """
    (port,) = free_ports(1)
    text = domain_files(f"localhost:{port}", "app", has_accounts=True, tls_internal=True)
    edited = text["Caddyfile"].replace(*edit)
    (place / "edited").write_text(re.sub(r"reverse_proxy .* \{\n", rf"\g<0>{directive}\n", edited))
    with served(AccountsServer) as accounts:
        variables = {
            "NUN_ACCOUNTS_PROXY": "on",
            "NUN_ACCOUNTS_URL": f"http://{accounts}",
            "NUN_TRUSTED_PROXIES": trusted,
        }
        with Process(place / "node", variables=variables) as node:
            address = f"127.0.0.1:{node.address('HTTP')[1]}"
            with caddy(place, port, place / "edited", NODE_ADDRESS=address) as trust:
                transport = httpx.HTTPTransport(verify=trust, local_address=sender)
                url = f"https://localhost:{port}"
                with httpx.Client(base_url=url, transport=transport, timeout=LIMIT) as client:
                    yield client


@pytest.mark.parametrize(("sender", "visitor"), [(CDN, "203.0.113.7"), ("127.0.0.8", "127.0.0.8")])
def test_the_accounts_server_and_nextjs_see_the_visitors_behind_a_cdn(
    tmp_path: Path, sender: str, visitor: str
) -> None:
    guide = DOMAIN_GUIDE.replace("192.0.2.0/24", f"{CDN}/32")
    (directive,) = re.findall(r"trusted_proxies .*", guide)
    (trusted,) = re.findall(r"NUN_TRUSTED_PROXIES=(.*)", guide)
    with served(AccountsServer) as pages:
        blocks = NEXTJS_LINES.replace("127.0.0.1:3000", pages) + "reverse_proxy"
        edit = "\treverse_proxy", blocks
        with site(tmp_path, edit, trusted, sender, directive) as web:
            headers = {"X-Forwarded-For": "198.51.100.1, 203.0.113.7"}
            assert web.get("/accounts/login/", headers=headers).json() == visitor
            assert visitor in web.get("/", headers=headers).json()


def test_nextjs_gets_the_pages_and_the_node_keeps_its_paths(tmp_path: Path) -> None:
    with served(PageServer) as pages:
        edit = "\treverse_proxy", NEXTJS_LINES.replace("127.0.0.1:3000", pages) + "\treverse_proxy"
        with site(tmp_path, edit, "127.0.0.1", "127.0.0.8") as web:
            assert web.get("/").text == web.get("/me").text == "rendered"
            assert web.get("/accounts/login/").json() == "127.0.0.8"
            assert web.get("/readyz").text == "ready\n"
            assert web.get("/metrics").status_code == 404
            console = web.get("/console").text
            for path in re.findall(r'(?:src|href)="(?!data:)([^"#]+)"', console):
                assert web.get(path).raise_for_status().text != "rendered", path
