"""The simulator's in-memory engine passes the same conformance tests as the real engines."""

import random

from twisted.internet import reactor

from nuntwist.interfaces import Engine
from nuntwist.testing.conformance.shared_log import SharedLogConformance
from tests.support.memory_sets.memory_engine import MemoryEngine

ENGINE = MemoryEngine(reactor, random.Random(1))


class TestMemoryEngine(SharedLogConformance):
    reactor = reactor

    def open(self, set_name: str) -> Engine:
        return ENGINE.open(set_name)
