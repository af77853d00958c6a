"""Runs ``nun-db`` on a server, with the variables of a settings file and the packages of a release.

The units and the scripts start everything through this program, so that one parser reads a
server's settings and a developer's ``.env``. systemd's ``EnvironmentFile=`` has another syntax, and
logs the lines that it does not understand, with their secrets.
"""

import argparse
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from nuntwist.client.env_file import read_variables
from nuntwist.client.errors import Invalid

RELEASE_PYTHON: Final = ".server-venv/bin/python"
"""The interpreter that ``activate-release`` creates in the folder of a release."""
_PLAIN_ADDRESS: Final = re.compile(r"(?!tcp6?:|ssl:)([\w.-]+|\[[0-9a-f:]+\]):[0-9]+")


def main(arguments: Sequence[str]) -> None:
    """Replace this process with ``nun-db``, or exit with 1 if the settings cannot be used."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--release", type=Path, help="use its packages, if it has any")
    parser.add_argument("settings", type=Path)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args(arguments)
    try:
        environment = os.environ | read_variables(options.settings)
    except Invalid as error:
        sys.exit(str(error))
    # Without its settings, a node would start without credentials.
    if not options.settings.is_file():
        sys.exit(f"There is no {options.settings}.")
    # The accounts server does not read the node's settings, so it would keep its default unnoticed.
    for name in ("ACCOUNTS_SIGN_UP", "ACCOUNTS_TOKEN_SECONDS"):
        if options.command[:1] == ["start"] and name in environment:
            sys.exit(
                f"{name} has no effect in the node's settings. Move it to"
                " /etc/nuntwist/accounts.env, and run systemctl restart accounts nuntwist."
            )

    address = environment.get("NUN_HTTP_ADDR", "")
    if options.command[:1] != ["start"] and _PLAIN_ADDRESS.fullmatch(address):
        environment.setdefault("NUN_URL", f"http://{address}")
    python = sys.executable
    if options.release is not None and (options.release / RELEASE_PYTHON).exists():
        # A running node must keep its packages when the link moves to another release.
        python = str(options.release.resolve() / RELEASE_PYTHON)
        programs = [os.path.dirname(python), os.path.dirname(sys.executable)]
        environment["PATH"] = os.pathsep.join(programs + os.get_exec_path(environment))
    os.execve(python, [python, "-P", "-m", "nuntwist.cli", *options.command], environment)


if __name__ == "__main__":
    main(sys.argv[1:])
