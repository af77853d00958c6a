"""Runs a temporary node with the examples, and prints the address of their gallery: ``make demo``.

This program is also the back end of the dashboard and of the analysis, to which it sends simulated
figures and visits. It starts ``analysis.py`` if pandas is installed. With the argument ``chat``, it
also prints an invitation to the chat, which ``make chat`` has built before.
"""

import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

from examples.gallery import starting_data
from examples.gallery.temporary_node import ADMIN, EXAMPLES, TemporaryNode
from nuntwist.client import Database, NuntwistError, connect

DATABASES = {
    "examples": ("pages/rules.toml", starting_data.examples),
    "qa": ("qa/rules.toml", starting_data.questions),
    "boards": ("boards/rules.toml", starting_data.private_board),
    "chat": ("chat/rules.toml", starting_data.team_chat),
}
"""For each database: its rules file, and the function that yields its initial keys."""
FEED_SECONDS = 0.5
TEXT = """The examples are running. Open their gallery:

    {url}/gallery/

It also leads to the console, where you sign in with

    name:      {name}
    password:  {password}

Programs need the token of the databases:

    export TOKEN={token}

Ctrl-C stops the node and removes its data."""
CHAT_TEXT = """The team chat is running. Open this invitation, and again in a private window:

    {url}/chat/public/#room=launch&code=welcome

"""


def back_end(node: TemporaryNode, database: str) -> Database:
    """Connect with the token that all databases of the demo have."""
    return connect(node.url, database, token=node.token)


@contextmanager
def running(directory: Path) -> Iterator[TemporaryNode]:
    """Start a node with its data in a directory, fill its databases, and start the analysis."""
    with ExitStack() as stack:
        node = TemporaryNode(directory)
        node.start()
        stack.callback(node.kill)
        node.wait_until_ready()
        for name, (rules, first_keys) in DATABASES.items():
            node.admin.create_database(name, node.token)
            with back_end(node, name) as db:
                if name == "examples":
                    # Add the visits before the rules, which would set their time to the present.
                    db.set_many(dict(starting_data.recent_visits()))
                node.admin.set_rules(name, (EXAMPLES / rules).read_text(encoding="utf-8"))
                db.transaction([{"key": key, "value": value} for key, value in first_keys()])
        # Load the chat's functions only now, because the node would warn of its missing rules.
        node.kill()
        node.start(NUN_APP=str(EXAMPLES / "chat"), NUN_APP_DB="chat")
        node.wait_until_ready()
        with back_end(node, "examples") as db:
            feed(db)
        if find_spec("pandas"):
            command = [sys.executable, str(EXAMPLES / "programs/analysis.py"), "--url", node.url]
            analysis = stack.enter_context(
                subprocess.Popen(command, env={**os.environ, "TOKEN": node.token})
            )
            stack.callback(analysis.kill)
        yield node


def feed(db: Database) -> None:
    """Move each figure of the dashboard a little, and sometimes report a visit."""
    figures = {}
    for name, original in starting_data.FIGURES.items():
        wave = starting_data.wave(time.time() + original)
        figures[f"figures/{name}"] = round(original * (1 + 0.2 * wave + random.gauss(0, 0.015)))
    db.set_many(figures)
    if starting_data.has_visit(time.time()):
        db.add("visits/", starting_data.visit(time.time()), ttl_ms=180_000)


def main() -> None:
    """Run the demo until Ctrl-C, SIGTERM, or SIGHUP."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    with (
        suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory(prefix="nuntwist-") as directory,
        running(Path(directory)) as node,
        back_end(node, "examples") as db,
    ):
        text = CHAT_TEXT + TEXT if sys.argv[1:] == ["chat"] else TEXT
        print(
            text.format(url=node.url, name=ADMIN, password=node.password, token=node.token),
            flush=True,
        )
        while node.is_running:
            # The user may change the rules or drop the database in the console. Keep running.
            with suppress(NuntwistError):
                feed(db)
            time.sleep(FEED_SECONDS)
    print("\nThe node is stopped and its data removed.")


if __name__ == "__main__":
    main()
