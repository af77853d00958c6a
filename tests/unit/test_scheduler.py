"""How the time of turns is shared between sessions that wait."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from nuntwist.engine.scheduler import Scheduler
from nuntwist.language.replies import LINES
from nuntwist.sessions.session import GONE, Client


@pytest.mark.parametrize("is_logged_in", [True, False])
def test_a_session_does_not_wait_for_a_crowd_of_the_other_kind(is_logged_in: bool) -> None:
    ends: list[Callable[[], None]] = []
    run: list[Client] = []
    # Each session takes a whole turn.
    scheduler = Scheduler(ends.append, lambda: len(run), 0.5, lambda: False, run.append)
    clients = [Client(GONE, LINES, "") for _ in range(100)]
    for client in clients:
        client.admin = (client is clients[-1]) == is_logged_in
        scheduler.enqueue(client)
    while ends:
        ends.pop()()
    assert clients[-1] in run[:2]
    assert len(run) == 100
