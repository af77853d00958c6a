"""``make accounts``: runs the team chat with accounts, and prints the codes in place of mails."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from examples.temporary_node import EXAMPLES, HOST, TemporaryNode

CHAT = EXAMPLES / "chat"


def chat_rules(origin: str, address: str) -> str:
    """Return the rules of the chat, with the accounts at an address in place of anonymous users."""
    return re.sub(r"(?m)^anonymous = .*", "", (CHAT / "rules.toml").read_text()) + (
        "[auth.providers.account]\n"
        f'issuer = "{origin}/accounts"\n'
        f'jwks_uri = "http://{address}/accounts/keys"\n'
        'audience = "chat"\n'
        'guest = { claim = "guest", has = true }\n'
    )


def main(python: str, port: str = "5173") -> None:
    """Run a node, the accounts and Vite until one of them ends, and then remove their data.

    :param python: an interpreter that has the packages of requirements.txt.
    :param port: the port of the page.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    origin = f"http://{HOST}:{port}"
    with socket.create_server((HOST, 0)) as free:
        address = f"{HOST}:{free.getsockname()[1]}"
    with suppress(KeyboardInterrupt), TemporaryDirectory() as data, ExitStack() as running:
        node = TemporaryNode(Path(data, "node"))
        # The node would warn that its rules are not those of the chat's folder.
        node.start(NUN_APP=str(CHAT), NUN_APP_DB="chat", NUN_LOG_LEVEL="error")
        running.callback(node.kill)
        node.wait_until_ready()
        node.admin.create_database("chat", node.token)
        node.admin.set_rules("chat", chat_rules(origin, address))
        environment = os.environ | {
            "ACCOUNTS_ORIGIN": origin,
            "ACCOUNTS_ADDRESS": address,
            "ACCOUNTS_DATA": data,
            "ACCOUNTS_DATABASE": "chat",
            "ACCOUNTS_NODE": node.url,
            "ACCOUNTS_MAIL": "print",
            "NUN_URL": node.url,
            "VITE_ACCOUNTS": "on",
        }
        vite = ["node_modules/.bin/vite", "--host", HOST, "--port", port, "--strictPort"]
        commands = {
            EXAMPLES / "accounts": [os.path.abspath(python), "-m", "accounts"],
            CHAT: [*vite, "--clearScreen", "false"],
        }
        for folder, command in commands.items():
            child = subprocess.Popen(command, cwd=folder, env=environment, stdin=subprocess.PIPE)
            running.callback(running.enter_context(child).terminate)
        print(f"Open {origin}/. The codes for signing in appear here.", flush=True)
        os.wait()
        raise SystemExit("One of the programs has ended.")


if __name__ == "__main__":
    main(*sys.argv[1:])
