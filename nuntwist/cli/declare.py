"""``nun-db declare``: tells a node whether its data directory is a copy, or was moved."""

import re
from typing import Final

import click

from nuntwist.cli.classic_client import RemoteNode
from nuntwist.cli.output import CliError, say

_DECLARED: Final = re.compile("empty")


@click.command()
@click.argument("what", type=click.Choice(["moved", "copy"]))
@click.pass_obj
def declare(node: RemoteNode, what: str) -> None:
    """Tell a running node whether its data directory was moved, or is a copy.

    A node that finds its directory copied holds its stored jobs. It suspends its links, and its
    snapshots in S3 or in the storage of a plugin. A member at another address also keeps away from
    its replica set.

    "moved" says that the original is gone for good, and lets all that resume. "copy" gives the node
    a new identity: it keeps its keys, drops its members and links, and never writes to the S3
    prefix of its original. Its jobs stay held. With the storage of a plugin, restart the node
    afterwards.

    To declare a copy before its first start, create the file copy.signal in its data directory.
    """
    if len(node.urls) > 1:
        raise CliError("This command applies to one node: give only its URL in --host.")
    node.expect(f"declare-directory {what}", _DECLARED)
    if what == "moved":
        say("The node resumes in place of its original. Check it with nun-db status.")
    else:
        say("The node is now independent of its original. Check it with nun-db status.")
