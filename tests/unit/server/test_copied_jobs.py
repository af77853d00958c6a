"""A copied data directory holds its stored jobs, and a declared move releases them."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from nuntwist.app import JobDatabase
from nuntwist.features.plugins.in_process.local_database import InProcessDatabase
from nuntwist.server.copies import SIGNAL
from tests.simulation.node import SimulatedNode
from tests.support.memory_nodes.jobs import new_app
from tests.support.memory_sets.fleet import THREE, Fleet

ORIGINAL = 1
OTHER_SITE = 5
COPY = 9
DELAY = 60.0


class Shop(Fleet):
    """Deployments with an application.

    :ivar runs: the argument of each job that was started.
    :ivar hangs: whether jobs never end.
    """

    def __init__(self) -> None:
        super().__init__()
        self.runs: list[str] = []
        self.hangs = False

    def new(self, *arguments: Any, **settings: Any) -> SimulatedNode:
        app = new_app()

        @app.job(timeout=3600)
        async def mail(db: JobDatabase, to: str) -> None:
            self.runs.append(to)
            if self.hangs:
                await Deferred()

        node = super().new(*arguments, **settings)
        node.plugins = (app,)
        return node

    def schedule(self, place: int, to: str, after: float = DELAY) -> None:
        arguments = {"job": "mail", "args": {"to": to}, "after": after}
        node = self.nodes[place].node
        database = InProcessDatabase("shop", lambda: node.local_requests, node.core.clock)
        job_ids: list[str] = []
        database.call("schedule", arguments).addCallback(job_ids.append)
        self.until(lambda: job_ids)

    def move_files(self, original: int, place: int, *peers: int) -> SimulatedNode:
        """Stop a node, and put a stopped copy of its directory at a place."""
        self.run(2.0)
        self.kill(original)
        return self.copy(original, place, peers)

    def settle(self, place: int) -> tuple[list[str], int]:
        """Let all jobs become due; return those that have run, and the number of held ones."""
        self.run(DELAY + 5.0)
        return self.runs, self.state(place)["held_jobs"]


def without_ties(shop: Shop) -> None:
    shop.deploy(ORIGINAL, s3=False)


def with_prefix(shop: Shop) -> None:
    shop.deploy(ORIGINAL)


def with_link(shop: Shop) -> None:
    shop.deploy(ORIGINAL, s3=False)
    shop.deploy(OTHER_SITE, s3=False)
    shop.link(ORIGINAL, OTHER_SITE)


each_original = pytest.mark.parametrize("deploy", [without_ties, with_prefix, with_link])


def started_copy(deploy: Callable[[Shop], None]) -> Shop:
    shop = Shop()
    deploy(shop)
    shop.schedule(ORIGINAL, "old")
    shop.move_files(ORIGINAL, COPY).start()
    return shop


@each_original
def test_a_copy_holds_only_the_copied_jobs_until_it_is_declared_as_moved(
    deploy: Callable[[Shop], None],
) -> None:
    shop = started_copy(deploy)
    shop.schedule(COPY, "new")
    shop.restart(COPY)
    assert shop.settle(COPY) == (["new"], 1)
    assert "it holds 1 stored job" in shop.problem(COPY)
    assert "nun-db declare moved" in shop.problem(COPY)

    shop.do(COPY, "declare-directory moved")
    assert shop.settle(COPY) == (["new", "old"], 0)
    shop.restart(COPY)
    assert shop.settle(COPY) == (["new", "old"], 0)
    assert shop.problem(COPY) == ""


def test_a_move_can_be_declared_although_no_job_is_held() -> None:
    shop = Shop()
    without_ties(shop)
    shop.move_files(ORIGINAL, COPY).start()
    shop.run(2.0)
    assert "nothing to declare" in shop.ask(COPY, "declare-directory copy")[0]
    shop.do(COPY, "declare-directory moved")


@each_original
def test_a_declared_copy_keeps_the_copied_jobs_held(deploy: Callable[[Shop], None]) -> None:
    shop = started_copy(deploy)
    shop.schedule(COPY, "new")
    shop.do(COPY, "declare-directory copy")
    assert "nothing to declare" in shop.ask(COPY, "declare-directory moved")[0]
    shop.restart(COPY)
    assert shop.settle(COPY) == (["new"], 1)


def test_a_move_does_not_release_the_jobs_that_were_held_before() -> None:
    shop = Shop()
    without_ties(shop)
    shop.schedule(ORIGINAL, "old")
    declared = shop.move_files(ORIGINAL, 8)
    declared.disk.create(SIGNAL)
    declared.start()
    shop.schedule(8, "new")
    shop.move_files(8, COPY).start()
    assert shop.settle(COPY) == ([], 2)
    shop.do(COPY, "declare-directory moved")
    shop.restart(COPY)
    assert shop.settle(COPY) == (["new"], 1)


def test_a_move_without_new_jobs_releases_nothing() -> None:
    shop = started_copy(with_prefix)
    shop.move_files(COPY, 8).start()
    shop.do(8, "declare-directory moved")
    assert shop.settle(8) == ([], 1)


def test_a_move_releases_an_interrupted_job_and_disturbs_no_running_one() -> None:
    shop = Shop()
    shop.hangs = True
    without_ties(shop)
    shop.schedule(ORIGINAL, "interrupted", after=0)
    shop.move_files(ORIGINAL, COPY).start()
    shop.schedule(COPY, "running", after=0)
    assert shop.settle(COPY) == (["interrupted", "running"], 1)
    shop.do(COPY, "declare-directory moved")
    assert shop.settle(COPY) == (["interrupted", "running", "interrupted"], 0)


def replica_set() -> Shop:
    shop = Shop()
    shop.deploy(*THREE)
    shop.schedule(ORIGINAL, "old")
    return shop


def test_a_member_that_is_declared_as_a_copy_before_it_is_primary_holds_its_jobs() -> None:
    shop = replica_set()
    shop.move_files(ORIGINAL, COPY, 8).start()
    shop.kill(2, 3)
    shop.do(COPY, "declare-directory copy")
    shop.restart(COPY, replicate_addresses=())
    assert shop.settle(COPY) == ([], 1)


def test_a_moved_member_that_has_caught_up_runs_the_jobs_as_primary() -> None:
    shop = replica_set()
    shop.move_files(3, 3, *THREE).start()
    shop.until(lambda: not shop.state(3)["unsettled"])
    shop.run(1.0)
    for place in THREE:
        shop.restart(place, election=shop.nodes[3].address)
    assert shop.settle(3) == (["old"], 0)
    assert shop.primaries() == [3]


def test_a_copied_replica_set_holds_its_jobs_until_its_primary_is_declared_as_moved() -> None:
    shop = replica_set()
    for place in THREE:
        shop.move_files(place, place, *THREE)
    shop.start(*THREE)
    assert [shop.settle(place) for place in THREE] == [([], 1)] * 3
    shop.do(shop.primaries()[0], "declare-directory moved")
    assert [shop.settle(place) for place in THREE] == [(["old"], 0)] * 3
