"""A bank workload on real nodes and PostgreSQL with a standby: no write is lost or repeated."""

import random
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.cases import CAMPAIGN
from tests.support.processes.bank import Bank
from tests.support.processes.harness import wait_until
from tests.support.servers.postgresql import PASSWORD, WAITING, Postgres, url_of

MANY_CHECKPOINTS = """
from nuntwist.server import configured_limits
limits = configured_limits.Limits
configured_limits.Limits = lambda **given: limits(**given | {"replay": 8 << 10})
"""
"""Setup code that makes the nodes write checkpoints and trim the log during the faults."""


class Servers:
    """A PostgreSQL primary and its synchronous standby, and the faults that they can suffer.

    Each fault is a context manager. No write can succeed during a fault, so the servers are
    repaired before the body of the ``with`` block runs.
    """

    def __init__(self, stack: ExitStack, rng: random.Random) -> None:
        self._stack, self._rng = stack, rng
        self.primary = stack.enter_context(Postgres())
        self.standby = stack.enter_context(self.primary.add_standby())

    def _last_a_while(self) -> None:
        # In a long run (NUNTWIST_CAMPAIGN), some faults outlast the timeouts of the node's calls to
        # PostgreSQL.
        time.sleep(self._rng.uniform(0, 7) if CAMPAIGN else 0.3)

    def _leave_a_commit_waiting(self) -> None:
        self.standby.crash()
        wait_until(lambda: self.primary.sql(WAITING), "a commit that waits for the standby")

    @contextmanager
    def server_restarted(self) -> Iterator[None]:
        self.primary.crash()
        self.primary.start()
        yield

    @contextmanager
    def server_paused(self) -> Iterator[None]:
        self.primary.pause()
        self._last_a_while()
        self.primary.resume()
        yield

    @contextmanager
    def standby_away(self) -> Iterator[None]:
        self._leave_a_commit_waiting()
        self._last_a_while()
        self.standby.start()
        yield

    @contextmanager
    def standby_promoted(self) -> Iterator[None]:
        """Replace the primary by the standby, after a node has seen a log entry on the primary that
        the standby never received."""
        self._leave_a_commit_waiting()
        self.primary.crash()
        self.primary.start()
        wait_until(lambda: self.primary.sql(WAITING), "a node that has found the entry")
        self.primary.close()
        self.standby.start()
        self.standby.promote()
        self.primary, port = self.standby, self.primary.port
        self.standby = self._stack.enter_context(self.primary.add_standby(port))
        yield


@pytest.mark.parametrize("seed", range(5 if CAMPAIGN else 1))
def test_no_write_is_lost_or_repeated_when_nodes_and_postgresql_servers_fail(
    tmp_path: Path, seed: int
) -> None:
    rng = random.Random(seed)
    with ExitStack() as stack:
        servers = Servers(stack, rng)
        ports = [servers.primary.port, servers.standby.port]
        bank = stack.enter_context(Bank(tmp_path, ports, url_of, MANY_CHECKPOINTS))
        faults = [bank.primary_killed, bank.primary_paused]
        faults += [servers.server_restarted, servers.standby_promoted]
        if CAMPAIGN:
            faults += [bank.primary_killed, bank.primary_cut_off, bank.follower_cut_off]
            faults += [servers.server_paused, servers.standby_away, servers.standby_promoted]
        rng.shuffle(faults)
        for fault in faults:
            bank.suffer(fault, at_least=rng.uniform(0, 3) if CAMPAIGN else 0)
        bank.audit()
        assert any("a checkpoint of" in log.read_text() for log in tmp_path.glob("node-*/log-*"))
        assert not any(PASSWORD in log.read_text() for log in tmp_path.glob("node-*/log-*"))
