"""Checks the settings of ``nun-db serve``, and replaces the process with the restart loop."""

import fcntl
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from nuntwist.base.addresses import (
    host_and_port,
    ip_address,
    is_host_name,
    is_local,
    parse_listeners,
)
from nuntwist.cli.app.options import database_option, folder_argument
from nuntwist.cli.output import CliError, printable, remark
from nuntwist.cli.serve import restart_loop
from nuntwist.cli.serve.instance_settings import check_instance_settings
from nuntwist.config import NodeConfig, make_config
from nuntwist.local_password import WELL_KNOWN
from nuntwist.storage.data_directory import make_directory
from nuntwist.storage.volumes import IN_CONTAINER

MIN_PASSWORD: Final = 12
"""The minimum length of the admin's password on a port that other machines may reach."""
_UNSUPPORTED: Final = (
    "NUN_REPLICATE_ADDR",
    "NUN_ACCOUNTS_URL",
    "NUN_ACCOUNTS_PROXY",
    "ACCOUNTS_ADDRESS",
    "ACCOUNTS_DATABASE",
    "ACCOUNTS_NODE",
)


@click.command()
@folder_argument
@database_option
@click.option(
    "--port", default=3013, envvar="PORT", type=click.IntRange(1, 65_535), help="The port  [PORT]"
)
@click.option(
    "--bind",
    metavar="HOST",
    help="The address to listen on  [default: 0.0.0.0; outside a container, that of NUN_HTTP_ADDR]",
)
def serve(folder: Path, name: str, port: int, bind: str | None) -> None:
    """Run the application in DIR in production, with its accounts, on one port.

    This stores changed rules before it serves, and restarts a process that exits. All settings
    are environment variables, of which NUN_USER, NUN_PWD and NUN_DBS_DIR are required.

    With NUN_OPLOG=postgresql://..., this is one of any number of instances, which keep their data
    in PostgreSQL and S3. Then only nun-db apply changes the rules.
    """
    folder = folder.resolve()
    address, url = addresses(default_bind(os.environ, port) if bind is None else bind, port)
    environment = node_environment(os.environ, address)
    environment |= {"NUN_APP": str(folder), "NUN_APP_DB": name}
    os.chdir(folder)
    home_page = Path(make_config({}, environment).public_dir, "index.html")
    if (folder / "package.json").is_file() and not home_page.is_file():
        remark(printable(f"Warning: there is no {home_page}; {_how_to_build(folder)}."))
    _lock_until_exit(environment["NUN_DBS_DIR"])
    loop = [sys.executable, "-I", "-S", restart_loop.__file__]
    node = [sys.executable, "-P", "-m", "nuntwist.cli.serve.node", url]
    os.execve(sys.executable, [*loop, *node], environment)


def _lock_until_exit(directory: str) -> None:
    """Show ``restore-app`` that the server runs, also while it has no node."""
    # The node reports a directory that is unusable, or in use.
    with suppress(OSError):
        make_directory(directory)
        descriptor = os.open(directory, os.O_RDONLY)
        os.set_inheritable(descriptor, True)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _how_to_build(folder: Path) -> str:
    for name in ("dist", "build", "out"):
        if (folder / name / "index.html").is_file():
            return f"your build writes to {name}/, so set NUN_PUBLIC_DIR={name}"
    return (
        "run npm run build before you deploy. If Vite builds into dist/, first rename public/ to"
        ' static/, and set publicDir: "static" and build.outDir: "public" in its configuration'
    )


def default_bind(given: Mapping[str, str], port: int) -> str:
    """Return the host to listen on without ``--bind``. An address that ``NUN_HTTP_ADDR`` gives to
    the port is kept, so that a node behind a proxy is not opened to the network."""
    if given.get(IN_CONTAINER):
        # The image adds a loopback address for backups. The platform decides what is published.
        return "0.0.0.0"
    # The check of all settings reports an invalid one.
    with suppress(ValueError):
        for endpoint in parse_listeners(given.get("NUN_HTTP_ADDR", "")):
            host, _, number = (host_and_port(endpoint) or "").rpartition(":")
            if number == str(port) and host != "[::]":
                return host
    return "0.0.0.0"


def addresses(bind: str, port: int) -> tuple[str, str]:
    """Return the address that the node listens on, and the URL at which this machine reaches it.

    :raise CliError: if ``bind`` is neither an IP address nor a host name.
    """
    address = ip_address(bind.removeprefix("[").removesuffix("]"))
    if address is None:
        if not is_host_name(bind):
            raise CliError("--bind must be a host name or an IP address, such as 0.0.0.0 or ::.")
        host = bind
    else:
        host = f"[{address}]" if address.version == 6 else str(address)
    local_host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)
    return f"{host}:{port}", f"http://{local_host}:{port}"


def node_environment(given: Mapping[str, str], address: str) -> dict[str, str]:
    """Return the environment of a node that listens on an address, and on those of its settings.

    :raise NodeError: if a setting is missing, invalid or unfit for production.
    """
    if not given.get("NUN_USER") or given.get("NUN_PWD", "") in ("", WELL_KNOWN):
        raise CliError("Set NUN_USER and NUN_PWD to the admin's name and a long random password.")
    is_instance = bool(given.get("NUN_OPLOG"))
    if not given.get("NUN_DBS_DIR"):
        content = "this instance's cache" if is_instance else "the data that outlasts a deployment"
        raise CliError(f"Set NUN_DBS_DIR to a directory for {content}.")
    if given.get("ACCOUNTS_POSTGRES_URL") and not is_instance:
        raise CliError("With ACCOUNTS_POSTGRES_URL, serve needs NUN_OPLOG=postgresql://... too.")
    for name in _UNSUPPORTED:
        if given.get(name):
            raise CliError(
                f"Unset {name}: serve runs its own accounts server, and finds other instances only"
                " through NUN_OPLOG."
            )
    environment = {"NUN_HTTP_ADDR": "", "NUN_WS_ADDR": "", "NUN_TCP_ADDR": "", **given}
    config = make_config({"app": os.curdir}, environment)
    if is_instance:
        check_instance_settings(config, environment)
    others = [text for text in config.http_endpoints if not _is_replaced(text, address)]
    environment["NUN_HTTP_ADDR"] = ",".join([address, *others])
    environment["NUN_DBS_DIR"] = os.path.abspath(config.dbs_dir)
    environment["NUN_DEPLOY_RULES"] = given.get("NUN_DEPLOY_RULES") or "single-node"
    # systemd accepts notifications only from the process that it has started.
    environment.pop("NOTIFY_SOCKET", None)
    _refuse_weak_password(make_config({"app": os.curdir}, environment))
    return environment


def _is_replaced(endpoint: str, address: str) -> bool:
    """Whether the address of ``serve`` takes the place of an endpoint of ``NUN_HTTP_ADDR``."""
    host, _, port = address.rpartition(":")
    adds_ipv6 = host == "0.0.0.0" and (host_and_port(endpoint) or "").startswith("[")
    return endpoint.split(":")[:2] == ["tcp", port] and not adds_ipv6


def _refuse_weak_password(config: NodeConfig) -> None:
    endpoints = (*config.http_endpoints, *config.websocket_endpoints, *config.tcp_endpoints)
    is_public = bool(config.trusted_proxies) or not all(map(is_local, endpoints))
    if is_public and (len(config.password) < MIN_PASSWORD or config.password == config.user):
        raise CliError(
            f"NUN_PWD could be guessed: use at least {MIN_PASSWORD} random characters, for example"
            " from `openssl rand -hex 16`."
        )
