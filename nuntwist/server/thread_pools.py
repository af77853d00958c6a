"""The thread pools of a node, which start with their first call."""

from __future__ import annotations

import contextlib
import threading
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from nuntwist.base.file_access import InThread


def thread_pool(
    reactor: Any, closing: contextlib.ExitStack, name: str, count: int, *, daemon: bool
) -> InThread:
    """Create a thread pool. ``closing`` stops it, and waits for its calls, unless ``daemon`` is
    set."""
    pool: Any = ThreadPool(0, count, name)
    if daemon:
        pool.threadFactory = partial(threading.Thread, daemon=True)
        stopper = threading.Thread(target=pool.stop, name=f"stopping {name}", daemon=True)
        closing.callback(stopper.start)
    else:
        closing.callback(pool.stop)

    def run(function: Any, *args: Any) -> Deferred[Any]:
        if not pool.started:
            pool.start()
        return deferToThreadPool(reactor, pool, function, *args)

    return run
