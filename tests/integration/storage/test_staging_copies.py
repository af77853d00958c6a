"""Each way to copy each kind of original, with the commands of the manual.

The copies have the credentials of production, and can reach it. ``make campaign`` runs all rows.
Those for instances are in ``engines/test_engine_copies.py``.
"""

import shutil
from collections.abc import Callable
from itertools import product

import pytest

from nuntwist.client import connect
from tests.support.cases import CAMPAIGN
from tests.support.documents import ROOT, block, blocks
from tests.support.memory_nodes.stored_files import RULES
from tests.support.processes.command_line import fetch, url
from tests.support.processes.harness import Process
from tests.support.processes.production import Production, admin, shell, until_united, upload
from tests.support.servers.s3 import objects_under

GUIDE = ROOT / "docs/operations/staging.md"
BACK_UP, RESTORE = blocks(GUIDE, "sh", "Copy a bare node")
CHECK = block(GUIDE, "sh", "Check the copy")
COPY_DIRECTORY = block(GUIDE, "sh", "Copy from a data directory or a cloned disk")
DECLARE_COPY, _DECLARE_MOVED = blocks(GUIDE, "sh", "If a node reports that it was copied or moved")


def single_node(production: Production) -> list[Process]:
    return production.deploy(1)


def member(production: Production) -> list[Process]:
    return production.deploy(3)


def linked_site(production: Production) -> list[Process]:
    (site,) = production.deploy(1)
    (other,) = production.deploy(1)
    other.admin("use-db shop tok", "create-user peer secret", "set-permissions peer s *")
    admin(site).link_database("shop", url(other), "peer", "secret")
    return [site]


def directory(original: Process, copy: Process) -> None:
    original.kill()
    shutil.copytree(original.data, copy.data)
    for name in ("NUN_S3_PREFIX", "NUN_FILES"):
        copy.variables[name] = original.variables[name]
    copy.start()
    copy.admin("use-db shop tok", "set orders/early 1", "snapshot true shop")
    original.start()
    assert "nuntwist_unsettled_copy 1" in fetch(copy, "/metrics")[1]
    assert "now independent" in shell(copy, DECLARE_COPY)
    until_united(copy)
    copy.admin("use-db shop tok", "remove orders/early")


def declared_directory(original: Process, copy: Process) -> None:
    original.kill()
    shell(original, COPY_DIRECTORY)
    copy.variables["NUN_DBS_DIR"] = str(original.directory / "staging-dbs")
    assert "the data directory is declared as a copy" in copy.start().log
    original.start()


def prefix(original: Process, copy: Process) -> None:
    copy.variables["NUN_S3_READ_PREFIX"] = original.variables["NUN_S3_PREFIX"]
    assert "the data is restored from the snapshots of" in copy.start().log


def backup(original: Process, copy: Process) -> None:
    shell(original, BACK_UP)
    shell(copy.start(), RESTORE, original.directory)


def oplog_recover(original: Process, copy: Process) -> None:
    last_index = admin(original).status()["last"]
    shell(original, BACK_UP + f"nun-db oplog recover --force --until {last_index} production.nun")
    shell(copy.start(), RESTORE, original.directory)


WAYS = directory, declared_directory, prefix, backup, oplog_recover
ROWS = list(product(WAYS, (member, single_node, linked_site)))


@pytest.mark.parametrize(("make_copy", "deploy"), ROWS if CAMPAIGN else ROWS[:1])
def test_a_copy_leaves_its_original_as_it_was(
    production: Production,
    make_copy: Callable[[Process, Process], None],
    deploy: Callable[[Production], list[Process]],
) -> None:
    members = deploy(production)
    original = members[0]
    nodes = list(production.nodes)
    original.create("album")
    admin(original).set_rules("album", RULES)
    with connect(url(original), "album", token="tok") as db:
        db.upload("photos/1", b"a photo")
    shell(original, "nun-db files purge -d album")
    production.write(original)
    production.until_complete(*nodes)
    upload(*nodes)
    objects = objects_under(production.s3.client, f"{production.root}/production")

    copy = production.add("staging")
    make_copy(original, copy)
    production.until_complete(copy)
    # That copy has kept the prefix of its original, so it uploads nothing.
    status = 1 if make_copy is directory else 0
    table, _, ending = shell(copy, f"{CHECK.strip()} 2>/dev/null || echo exit $?").partition(
        "exit "
    )
    assert (table.count("127.0.0.1"), int(ending or 0)) == (1, status)
    with connect(url(copy), "shop", token="tok") as db:
        db.set("orders/test", 1)
        db.remove("orders/0")
    shell(copy, "nun-db rm -d album photos/1; nun-db files purge -d album || true")
    assert copy.stop() == 0
    until_united(copy.start())
    copy.kill()

    until_united(*members)
    assert objects_under(production.s3.client, f"{production.root}/production") == objects
    production.write(original)
    production.until_complete(*nodes)
    upload(*nodes)
    assert not any(admin(node).status()["warnings"] for node in nodes)


def test_the_copy_of_an_application_refuses_a_used_prefix(production: Production) -> None:
    (original,) = production.deploy(1)
    upload(original)
    shell(original, "NUN_DBS_DIR=dbs nun-db backup-app for-staging")
    objects = objects_under(production.s3.client, production.root)
    restore = "NUN_DBS_DIR=staging nun-db restore-app --copy for-staging"
    assert "its own NUN_S3_PREFIX" in shell(original, f"! {restore}")
    assert objects_under(production.s3.client, production.root) == objects
    shell(original, f"NUN_S3_PREFIX={production.root}/staging {restore}")
