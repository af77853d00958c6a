"""How the time of turns is shared between sessions that wait."""

from __future__ import annotations

import pytest

from nuntwist.access.policy import Principal
from nuntwist.dialects.classic.encoding import LINES
from nuntwist.sessions.session import GONE, Session
from nuntwist.testing import MemoryNode


@pytest.mark.parametrize("is_logged_in", [True, False])
def test_a_session_does_not_wait_for_a_crowd_of_the_other_kind(is_logged_in: bool) -> None:
    node = MemoryNode()
    pipeline = node.node.pipeline
    run: list[Session] = []
    # Each session takes a whole turn.
    vars(pipeline.scheduler).update(seconds=lambda: len(run), _resume=run.append)
    clients = [Session(GONE, LINES, "") for _ in range(100)]
    for client in clients:
        client.principal = Principal(admin=(client is clients[-1]) == is_logged_in)
        pipeline.scheduler.enqueue(client)
    node.settle()
    assert clients[-1] in run[:2]
    assert len(run) == 100
