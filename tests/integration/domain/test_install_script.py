"""Which Caddyfiles the script ``install`` of ``nun-db domain`` replaces.

The script runs only up to its first change of the machine, which a stub turns into an exit.
"""

import os
import subprocess
from pathlib import Path

import pytest

from nuntwist.cli.domain.command import domain_files
from tests.support.documents import ROOT, block

GOES_ON = 77
FILES = domain_files("app.test", "app", has_accounts=False, tls_internal=False)
OURS = FILES["Caddyfile"]
PROXY = "\treverse_proxy {$NODE_ADDRESS:127.0.0.1:3013} {\n"
NEXTJS = block(ROOT / "docs/guide/nextjs.md", "caddyfile", "On your own server")
EDITED = OURS.replace(PROXY, f"{NEXTJS}\n{PROXY}trusted_proxies 192.0.2.0/24 2001:db8::/32\n")
EARLIER_ROUTE = """
	route /accounts/* {
		@large expression size({http.request.body}) > 16384
		reverse_proxy {$ACCOUNTS_ADDRESS:127.0.0.1:3020} {
			transport http {
				keepalive off
			}
		}
	}
"""
PACKAGED = """# The Caddyfile is an easy way to configure your Caddy web server.

:80 {
	# Set this path to your site's directory.
	root * /usr/share/caddy

	# Enable the static file server.
	file_server

	# Another common task is to set up a reverse proxy:
	# reverse_proxy localhost:8080
}
"""
BLOG = "blog.test {\n\treverse_proxy localhost:8080\n}\n"
REPLACEABLE = {
    "missing": None,
    "empty": "",
    "packaged": PACKAGED,
    "ours": OURS,
    "edited as the manual says": EDITED,
    "with CRLF": EDITED.replace("\n", "\r\n"),
    "of an earlier version": OURS.replace(PROXY, EARLIER_ROUTE + PROXY),
    "of another domain": OURS.replace("app.test {", "localhost:8443 {\n\ttls internal"),
    "with a site in comments": OURS + "# blog.test {\n# }\n",
}
FOREIGN = {
    "another site": BLOG,
    "another site on this domain": BLOG.replace("blog.test", "app.test"),
    "a site without braces": "blog.test\nfile_server\n",
    "packaged, with a domain": PACKAGED.replace(":80 ", "blog.test "),
    "packaged, with a proxy": PACKAGED.replace("# reverse_proxy", "reverse_proxy"),
    "packaged, and a site": PACKAGED + BLOG,
    "ours, and a site": OURS + BLOG,
    "ours, and an indented site": OURS + "  blog.test { # mine\n  file_server\n  }",
    "a site, and ours": OURS.replace("app.test {", BLOG + "app.test {"),
    "ours, with a second address": OURS.replace("app.test {", "app.test, blog.test {"),
    "ours with a quoted brace, and a site": (
        OURS.replace("app.test {", 'app.test {\n\trespond /x "a \\" { b"') + BLOG
    ),
    "ours, and an import": OURS + "import sites/*\n",
}


def install(place: Path, present: str | None, new: str = OURS) -> subprocess.CompletedProcess[str]:
    """Run the script, for which ``place / "caddy"`` stands for /etc/caddy."""
    (place / "caddy").mkdir(exist_ok=True)
    if present is not None:
        (place / "caddy/Caddyfile").write_text(present)
    (place / "Caddyfile").write_text(new)
    (place / "bin").mkdir(exist_ok=True)
    scripts = {
        "install": FILES["install"].replace("/etc/", f"{place}/"),
        "bin/caddy": "#!/bin/sh\n",
        "bin/systemd-sysusers": f"#!/bin/sh\nexit {GOES_ON}\n",
    }
    for name, text in scripts.items():
        (place / name).write_text(text)
        (place / name).chmod(0o755)
    return run_shell(place, "./install")


def run_shell(place: Path, commands: str) -> subprocess.CompletedProcess[str]:
    variables = {"PATH": f"{place}/bin:{os.defpath}"}
    return subprocess.run(
        ["sh", "-ec", commands], cwd=place, env=variables, capture_output=True, text=True
    )


@pytest.mark.parametrize("name", REPLACEABLE)
def test_a_caddyfile_without_other_sites_is_replaced(tmp_path: Path, name: str) -> None:
    result = install(tmp_path, REPLACEABLE[name])
    assert (result.returncode, result.stderr) == (GOES_ON, "")


@pytest.mark.parametrize("name", FOREIGN)
def test_other_sites_are_refused_with_commands_that_go_on(tmp_path: Path, name: str) -> None:
    result = install(tmp_path, FOREIGN[name])
    assert result.returncode == 1
    assert result.stderr.startswith("Nothing was installed")
    _, commands = result.stderr.split("Then run:")
    assert run_shell(tmp_path, commands).returncode == GOES_ON
    assert (tmp_path / "caddy/Caddyfile.old").read_text() == FOREIGN[name]


def test_added_sites_must_all_be_in_the_new_file(tmp_path: Path) -> None:
    assert install(tmp_path, EDITED + BLOG, new=OURS + BLOG).returncode == GOES_ON
    shop = BLOG.replace("blog", "shop")
    assert install(tmp_path, OURS + BLOG + shop, new=OURS + BLOG).returncode == 1
