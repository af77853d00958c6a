"""The node of ``nun-db serve``, as a program that the restart loop runs.

Its arguments are the URL at which this machine reaches it, and ``first`` or ``again``.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Any

from twisted.application.service import Application
from twisted.logger import globalLogBeginner

from nuntwist.cli.serve.restore_request import PROGRAM, RestoreRequest
from nuntwist.cli.serve.served_node import ServedNode, SingleNode
from nuntwist.errors import NodeError
from nuntwist.server.notify import set_parent_socket
from nuntwist.tap import TwistdNode


def _exit_with_restart_loop(channel: int) -> None:
    try:
        os.read(channel, 1)
    finally:
        os._exit(1)


def _make_node(reactor: Any, url: str, is_first: bool) -> ServedNode:
    if not os.environ.get("NUN_OPLOG"):
        return SingleNode(reactor, url, is_first, options={})
    # Import late, because psycopg is optional.
    from nuntwist.cli.serve.instance import Instance

    return Instance(reactor, url, is_first)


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
