"""The node of ``nun-db serve``, as a program that the restart loop runs.

Its arguments are the URL at which this machine reaches it, and ``first`` or ``again``.
"""

import os
import sys
import threading
from importlib import import_module
from pathlib import Path
from typing import Any

from twisted.application.service import Application
from twisted.logger import globalLogBeginner

from nuntwist.app.folder import RULES_FILE
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.rule_lines import check_rules
from nuntwist.cli.serve.accounts_settings import accounts_environment
from nuntwist.errors import NodeError
from nuntwist.model.access.rules import parser
from nuntwist.programs.serve.accounts_supervisor import accounts_socket
from nuntwist.programs.serve.restore_request import PROGRAM, RestoreRequest
from nuntwist.programs.serve.served_node import ServePlan, single_node
from nuntwist.server.memory_budget import with_accounts_server
from nuntwist.server.notify import set_parent_socket
from nuntwist.server.service import DatabaseService
from nuntwist.tap import TwistdNode

# This module needs psycopg, which is optional.
lazy from nuntwist.programs.serve.instance import InstanceEngine, instance_node


def _exit_with_restart_loop(channel: int) -> None:
    try:
        os.read(channel, 1)
    finally:
        os._exit(1)


def _make_node(reactor: Any, url: str, is_first: bool) -> DatabaseService:
    rules_text = checked_rules(Path(os.environ["NUN_APP"]))
    rules = parser.parse(rules_text, allow_loopholes=True)
    environment = {}
    listener = None
    if rules.accounts:
        environment = accounts_environment(os.environ) | {"ACCOUNTS_NODE": url}
        listener = accounts_socket()
        os.environ["NUN_ACCOUNTS_URL"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
        os.environ["NUN_ACCOUNTS_PROXY"] = "on"
        programs = os.environ.get("NUN_RESERVE_MEMORY_FOR", "").lower()
        os.environ["NUN_RESERVE_MEMORY_FOR"] = with_accounts_server(programs)
        # The first login fetches the keys of the accounts server. Importing the HTTP client only
        # then would block the node just when all pages return after a deployment.
        import_module("nuntwist.net.http.fetch")
    plan = ServePlan(rules_text, rules, environment, listener, is_first)
    if not os.environ.get("NUN_OPLOG"):
        return single_node(reactor, plan)
    postgres = InstanceEngine(is_first)
    instance = instance_node(reactor, plan, postgres)
    if not postgres.stored_set.has_data():
        # Refuse these rules now. After a claim, the release command would need an instance.
        check_rules(RULES_FILE, rules_text)
    return instance


def main(url: str, attempt: str) -> None:
    """Run the node until it is stopped."""
    request = RestoreRequest(os.environ["NUN_DBS_DIR"])
    if os.path.exists(request.pending):
        os.execv(sys.executable, [*PROGRAM, *sys.orig_argv])
    if os.path.exists(request.committing):
        sys.exit("A restore may have replaced the keys but not the accounts: repeat restore-app.")
    set_parent_socket(os.dup(0))
    threading.Thread(target=_exit_with_restart_loop, args=(os.dup(0),), daemon=True).start()
    # The application's subprocesses must not inherit the channel to the restart loop.
    with open(os.devnull, "rb") as empty:
        os.dup2(empty.fileno(), 0)
    from twisted.internet import reactor as global_reactor

    reactor: Any = global_reactor
    try:
        node = _make_node(reactor, url, is_first=attempt == "first")
    except NodeError as error:
        sys.exit(str(error))
    service = TwistdNode(node, node.config, sys.stderr)
    service.setServiceParent(Application("nuntwist"))
    globalLogBeginner.beginLoggingTo([service.observer])
    service.startService()
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
