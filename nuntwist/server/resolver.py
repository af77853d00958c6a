"""Keeps an application's threads from blocking the DNS look-ups of its node."""

from __future__ import annotations

import threading
from functools import partial
from typing import Any, Final

# Twisted has no public name for its default resolver.
from twisted.internet._resolver import GAIResolver
from twisted.python.threadpool import ThreadPool

RESOLVER_THREADS: Final = 10


def resolve_in_own_threads(reactor: Any) -> None:
    """Run DNS look-ups in their own thread pool, because an application can fill the reactor's pool
    with ``deferToThread``."""
    if not isinstance(getattr(reactor, "nameResolver", None), GAIResolver):
        return
    pool: Any = ThreadPool(0, RESOLVER_THREADS, "resolving")
    # Use daemon threads and never stop the pool, because stopping it could hang on a name server
    # that does not respond.
    pool.threadFactory = partial(threading.Thread, daemon=True)
    pool.start()
    reactor.installNameResolver(GAIResolver(reactor, lambda: pool))
