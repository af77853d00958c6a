"""Bank transfers on real nodes that store their log in three NATS servers.

No injected fault may lose a write or apply it twice.
"""

import random
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cases import CAMPAIGN
from tests.support.processes.bank import DATABASE, SET_NAME, TOKEN, Bank
from tests.support.servers.nats import (
    NatsServer,
    cluster,
    leader_of,
    unchecked_url_of,
    wait_until_healthy,
)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[NatsServer]]:
    with cluster(tmp_path) as three:
        yield three


def bank_on(servers: list[NatsServer], directory: Path, setup: str = "") -> Bank:
    return Bank(directory, [server.port for server in servers], unchecked_url_of, setup)


@pytest.mark.parametrize("seed", range(5 if CAMPAIGN else 1))
def test_no_write_is_lost_or_repeated_when_nodes_and_nats_servers_fail(
    servers: list[NatsServer], tmp_path: Path, seed: int
) -> None:
    @contextmanager
    def leader_killed() -> Iterator[None]:
        leader = leader_of(servers, SET_NAME)
        leader.kill()
        yield
        leader.start()
        wait_until_healthy(*servers)

    @contextmanager
    def leader_paused() -> Iterator[None]:
        leader = leader_of(servers, SET_NAME)
        leader.pause()
        yield
        leader.resume()
        wait_until_healthy(*servers)

    rng = random.Random(seed)
    with bank_on(servers, tmp_path) as bank:
        faults = [bank.primary_killed, bank.primary_paused, leader_killed]
        if CAMPAIGN:
            faults += [*faults, leader_paused, leader_paused]
            faults += [bank.primary_cut_off, bank.follower_cut_off]
        else:
            faults.append(bank.primary_cut_off)
        rng.shuffle(faults)
        for fault in faults:
            bank.suffer(fault, at_least=rng.uniform(0, 3) if CAMPAIGN else 0)
        bank.audit()


def test_no_write_is_lost_when_all_nodes_lose_their_disks(
    servers: list[NatsServer], tmp_path: Path
) -> None:
    with bank_on(servers, tmp_path) as bank:
        for _ in range(20):
            bank.wait_for_write()
        for node in bank.nodes:
            node.kill()
        for node in reversed(bank.nodes):
            shutil.rmtree(node.data)
            node.start()
        bank.wait_for_write()
        bank.audit()


@pytest.mark.campaign
def test_reads_continue_while_nats_is_down_and_writes_resume_afterwards(
    servers: list[NatsServer], tmp_path: Path
) -> None:
    with bank_on(servers, tmp_path) as bank:
        settled = min(bank.answered.copy())
        bank.wait_until_all_serve()
        primary = bank.primary()
        for server in servers:
            server.kill()
        # Send this write over plain HTTP, because the Python client would retry it.
        response = primary.post(f"use-db {DATABASE} {TOKEN}; set other 1")
        assert "outcome unknown" in response
        for node in bank.nodes:
            assert "value 1" in node.post(f"use-db {DATABASE} {TOKEN}; get {settled}")
        for server in servers:
            server.start()
        bank.wait_for_write()
        bank.audit()
