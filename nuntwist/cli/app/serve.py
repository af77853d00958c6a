"""``nun-db serve``: runs an application in production, on one port."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import click

from nuntwist import client
from nuntwist.access.rules import parser
from nuntwist.accounts import config as accounts_config
from nuntwist.base.addresses import ip_address
from nuntwist.base.settings import WELL_KNOWN
from nuntwist.cli.accounts.backup import PENDING, switch_to_pending
from nuntwist.cli.app.apply import checked_rules, database_option, folder_argument, store_rules
from nuntwist.cli.app.processes import AccountsProcess, NodeProcess
from nuntwist.cli.classic_client import STEP_SECONDS
from nuntwist.cli.output import CliError, printable, remark
from nuntwist.cli.python_client import client_errors
from nuntwist.client.env_file import ENV_FILE
from nuntwist.config import make_config
from nuntwist.server.children.supervision import restart_delay

POLL_SECONDS: Final = 0.5
STOP_SECONDS: Final = 120.0
"""How long the node may take to finish its jobs and write a snapshot before it is killed."""
_UNSUPPORTED: Final = (
    "NUN_REPLICATE_ADDR",
    "NUN_OPLOG",
    "NUN_ACCOUNTS_URL",
    "NUN_ACCOUNTS_PROXY",
    "ACCOUNTS_ADDRESS",
    "ACCOUNTS_DATABASE",
    "ACCOUNTS_NODE",
)
_FOR_ACCOUNTS: Final = re.compile(
    r"(ACCOUNTS_|LC_|PYTHON|SSL_CERT_)\w+|(?i:(https?|no)_proxy)"
    r"|HOME|LANG|LD_LIBRARY_PATH|PATH|REQUESTS_CA_BUNDLE|TMPDIR|TZ"
)
"""The variables that the accounts server inherits. Any other may hold a secret."""
_RULES_WARNING: Final = re.compile(r'(\S+ warn +|\{.*"logger": ?")nuntwist\.server\.application\b')
"""The node's advice to run ``nun-db apply``, which this command makes unnecessary."""


@click.command()
@folder_argument
@database_option
@click.option(
    "--port", default=3013, envvar="PORT", type=click.IntRange(1, 65_535), help="The port  [PORT]"
)
@click.option("--bind", default="0.0.0.0", metavar="IP", help="The address to listen on")
def serve(folder: Path, name: str, port: int, bind: str) -> None:
    """Run the application in DIR in production, with its accounts, on one port.

    This stores the rules, and restarts the node or the accounts server if it exits. All settings
    are environment variables, of which NUN_USER, NUN_PWD and NUN_DBS_DIR are required.
    """
    folder = folder.resolve()
    server = _Server(folder=folder, database=name, bind=bind, port=port)
    if (folder / ENV_FILE).is_file():
        remark(f"Warning: {ENV_FILE} is not read; set its variables in the environment.")
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _interrupt_once)
    signal.signal(signal.SIGHUP, lambda *_: server.request_reload())
    with suppress(KeyboardInterrupt), closing(server), client_errors():
        server.start()
        remark(printable(f"Serving {folder} on port {port}."))
        while True:
            time.sleep(POLL_SECONDS)
            server.supervise()


def _interrupt_once(*_: object) -> None:
    # A second signal must not cut the node's last snapshot short.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _report_restart(process: str, status: int | None) -> None:
    # A process that is killed cannot log the reason itself.
    reason = f"has exited with status {status}"
    if status is not None and status < 0:
        reason = f"was killed by signal {-status}"
    if status == -signal.SIGKILL:
        reason += " (check whether memory ran out)"
    remark(f"The {process} {reason}, and starts again.")


def addresses(bind: str, port: int) -> tuple[str, str]:
    """Return the address that the node listens on, and the URL at which this machine reaches it.

    :raise CliError: if ``bind`` is not an IP address.
    """
    address = ip_address(bind)
    if address is None:
        raise CliError("--bind must be an IP address, such as 0.0.0.0 or ::.")
    host = f"[{address}]" if address.version == 6 else str(address)
    local_host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)
    return f"{host}:{port}", f"http://{local_host}:{port}"


def node_environment(given: Mapping[str, str], address: str) -> dict[str, str]:
    """Return the environment of a node that listens on an address, and on those of its settings.

    :raise NuntwistError: if a setting is missing, invalid or unfit for production.
    """
    if not given.get("NUN_USER") or given.get("NUN_PWD", "") in ("", WELL_KNOWN):
        raise CliError("Set NUN_USER and NUN_PWD to the admin's name and a long random password.")
    if not given.get("NUN_DBS_DIR"):
        raise CliError("Set NUN_DBS_DIR to a directory for the data that outlasts a deployment.")
    for name in _UNSUPPORTED:
        if given.get(name):
            raise CliError(f"Unset {name}: serve runs a single node and its own accounts server.")
    environment = {"NUN_HTTP_ADDR": "", "NUN_WS_ADDR": "", "NUN_TCP_ADDR": "", **given}
    config = make_config({"app": os.curdir}, environment)
    port = address.rpartition(":")[2]
    others = [text for text in config.http_endpoints if text.split(":")[:2] != ["tcp", port]]
    environment["NUN_HTTP_ADDR"] = ",".join([address, *others])
    environment["NUN_DBS_DIR"] = os.path.abspath(config.dbs_dir)
    return environment


def accounts_environment(of_node: Mapping[str, str]) -> dict[str, str]:
    """Return the part of the node's environment that the accounts server gets.

    :raise NuntwistError: if a setting is missing, invalid or unfit for production.
    """
    environment = {name: text for name, text in of_node.items() if _FOR_ACCOUNTS.fullmatch(name)}
    if not environment.get("ACCOUNTS_DATA"):
        environment["ACCOUNTS_DATA"] = os.path.join(of_node["NUN_DBS_DIR"], "accounts")
    if environment.get("ACCOUNTS_MAIL", "") in ("", "print"):
        raise CliError("Set ACCOUNTS_MAIL to a mail server, such as smtps://USER:PASSWORD@HOST.")
    if accounts_config.read(environment).is_development:
        remark("Warning: ACCOUNTS_ORIGIN is a loopback address, so accounts have no rate limits.")
    return environment


class _Server:
    """Runs the node and the accounts server. The constructor checks the rules and the settings."""

    def __init__(self, folder: Path, database: str, bind: str, port: int) -> None:
        address, self._url = addresses(bind, port)
        self._database = database
        self._rules = checked_rules(folder)
        self._environment = node_environment(os.environ, address)
        self._node = NodeProcess(folder, database, hidden_lines=_RULES_WARNING)
        self._accounts = AccountsProcess(folder=folder, database=database, node_url=self._url)
        self._accounts_url: str | None = None
        self._accounts_environment: dict[str, str] = {}
        if parser.parse(self._rules, allow_loopholes=True).accounts:
            self._accounts_url = self._accounts.url
            self._accounts_environment = accounts_environment(self._environment)
        self._retry_delay = 0.0
        self._retry_at = 0.0
        self._needs_reload = False

    def start(self) -> None:
        """Start both processes, and store the rules."""
        if self._accounts_url:
            self._accounts.ensure_running(self._accounts_environment)
        self._node.restart(self._environment, self._accounts_url)
        user = self._environment["NUN_USER"]
        admin = client.Admin(self._url, user, self._environment["NUN_PWD"], timeout=STEP_SECONDS)
        try:
            store_rules(admin, self._database, self._rules, prints_token=False)
        except client.NuntwistError as error:
            if admin.get_rules(self._database) != self._rules:
                raise
            remark(printable(f"Warning: the stored values were not checked: {error}"))

    def request_reload(self) -> None:
        """Have the node read its certificates again, as soon as it is ready for the signal."""
        self._needs_reload = True

    def supervise(self) -> None:
        """Restart a process that has exited, or both after a restore of the accounts.

        :raise CliError: if the node does not start. The accounts server is retried instead, because
            the rest of the application works without it.
        """
        if self._accounts_url:
            self._use_restored_accounts()
        if not self._node.is_running:
            _report_restart("node", self._node.exit_status)
            # Its workers need a moment to notice that, and to release the port.
            time.sleep(POLL_SECONDS)
            self._node.restart(self._environment, self._accounts_url)
        if self._needs_reload:
            self._needs_reload = False
            self._node.send_signal(signal.SIGHUP)
        is_down = self._accounts_url and not self._accounts.is_running
        if is_down and time.monotonic() >= self._retry_at:
            self._restart_accounts()

    def _use_restored_accounts(self) -> None:
        data = Path(self._accounts_environment["ACCOUNTS_DATA"])
        if not (data / PENDING).exists():
            return
        # The node restarts too, so that it forgets the signing key of the previous accounts.
        self.close()
        previous = switch_to_pending(data)
        remark(printable(f"The accounts were restored. The previous ones are in {previous}."))
        self.start()
        (data / PENDING).rmdir()

    def _restart_accounts(self) -> None:
        _report_restart("accounts server", self._accounts.exit_status)
        try:
            self._accounts.ensure_running(self._accounts_environment)
        except (CliError, OSError) as error:
            remark(str(error))
            self._retry_delay = restart_delay(self._retry_delay)
            self._retry_at = time.monotonic() + self._retry_delay
        else:
            self._retry_delay = 0.0

    def close(self) -> None:
        """Stop the node, and then the accounts server, which its last requests may need."""
        self._node.stop(STOP_SECONDS)
        self._accounts.stop()
