"""``nun-db oplog``: inspects, repairs and replays the operation log in a data directory.

Each command is in the module of the same name, and ``common`` has their shared helpers. ``verify``
(also called ``stat``), ``dump`` and ``recover`` only read the directory, so they are safe while the
node is running; ``repair`` locks it. ``set_aside`` implements ``repair --set-aside``.
``replay`` sends the writes that a failover has truncated to a running node.
"""

import click

from nuntwist.cli.oplog import dump, recover, repair, replay, verify


@click.group(no_args_is_help=False)
@click.option("--dbs-dir", help="Data directory of the node  [NUN_DBS_DIR; default: dbs]")
def oplog(dbs_dir: str | None) -> None:
    """Read, check or repair the log of a node in its data directory.

    Only replay contacts a running node.
    """


oplog.add_command(verify.stat)
oplog.add_command(verify.stat, "verify")
oplog.add_command(dump.dump)
oplog.add_command(recover.recover)
oplog.add_command(repair.repair)
oplog.add_command(replay.replay)
