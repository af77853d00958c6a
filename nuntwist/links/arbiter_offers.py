"""Offers the values that have lost a conflict between sites to the arbiters of this site."""

from __future__ import annotations

from hashlib import blake2b

from nuntwist.base.log_entry import IN_RESOLUTION, REMOVE, SET, VALUE, VERSION
from nuntwist.database.database import CONFLICT_PREFIX, Database
from nuntwist.database.versions import version_of
from nuntwist.links.entries import Entries, Entry
from nuntwist.pipeline.state_machine import StateMachine


def offer(state: StateMachine, database: Database, key: bytes, losers: Entries) -> None:
    """Offer the losers of a key to arbiters, and withdraw the offers of losers that are gone.
    :mod:`nuntwist.operations.writes.conflicts` has the format."""
    entry = database.find(key)
    offers = {b"%b%b_%d" % (CONFLICT_PREFIX, key, _number_of(one)): one for one in losers}
    if version_of(entry) != IN_RESOLUTION:
        for conflict in tuple(database.conflicts.get(key, ())):
            if conflict not in offers:
                state.change(database, REMOVE, conflict)
    for conflict, loser in offers.items():
        if entry is not None and database.value(conflict) is None:
            about = (_number_of(loser), database.name, entry[VERSION], key)
            values = entry[VALUE] or b"", loser.value or b""
            text = b"resolve %d %b %d %b %b %b" % (*about, *values)
            state.change(database, SET, conflict, text, max(0, entry[VERSION] + 1))


def _number_of(loser: Entry) -> int:
    """Return the number under which a loser is offered. JavaScript reads 48 bits exactly."""
    name = b"%b %d" % (loser.origin.encode(), loser.index)
    return int.from_bytes(blake2b(name, digest_size=6).digest())
