"""``nun-db files purge`` and ``adopt``."""

import re
from dataclasses import replace
from typing import Final

import click

from nuntwist.cli.classic_client import STEP_SECONDS, RemoteNode, word
from nuntwist.cli.output import interruptible, say
from nuntwist.cli.python_client import confirm, require_terminal, yes_option
from nuntwist.errors import counted

PURGE_SECONDS: Final = 86_400.0
"""The default timeout of a purge, which may delete a million objects in one request."""
_PURGED: Final = re.compile(r"purged ([0-9]{1,19}) ([0-9]{1,19})\n\Z")


@click.command()
@click.option("--db", "-d", "name", type=word, required=True, help="Name of the database")
@click.option("--unfinished", is_flag=True, help="Also cancel all uploads in progress")
@click.pass_obj
def purge(node: RemoteNode, name: str, unfinished: bool) -> None:
    """Delete the files that no key has, without waiting seven days.

    Afterwards only a backup can bring them back.
    """
    # A load balancer would end a POST that takes minutes, and a lost node would go unnoticed.
    with interruptible("Interrupted; the node continues the purge."), node.pinned() as node:
        if node.step_timeout == STEP_SECONDS:
            node = replace(node, step_timeout=PURGE_SECONDS)
        if unfinished:
            cancelled = node.expect(f"files-cancel {name}", _PURGED)
            uploads = counted(int(cancelled[1]), "upload")
            say(f"cancelled {uploads}, {counted(int(cancelled[2]), 'reserved byte')}")
        purged = node.expect(f"files-purge {name}", _PURGED)
    say(f"deleted {counted(int(purged[1]), 'file')}, {counted(int(purged[2]), 'byte')}")


@click.command()
@yes_option
@click.pass_obj
def adopt(node: RemoteNode, yes: bool) -> None:
    """Let this deployment, and no other, delete from NUN_FILES.

    Run it when a restored or copied deployment has replaced the original, never on a staging copy.
    """
    if not yes:
        require_terminal("Adopting the files")
        confirm("Files that only another deployment uses will be deleted. Go on?")
    node.expect("files-adopt", re.compile(r"empty\Z"))
    say("This deployment now owns its file store.")
