"""Test suites that every implementation of a plugin interface must pass.

Each suite is a base class for a pytest test class (see docs/reference/plugins.md); plugins import
it from :mod:`nuntwist.testing`. These modules need pytest, so a node never imports them.

- ``storage``: ``StorageConformance`` tests an ``IStorage``.
- ``oplog``: ``OplogConformance`` tests an ``IOplog``; ``oplog_entries`` has its base class.
- ``election``: ``ElectionConformance`` tests an ``IElectionKind``, in the replica set of
  ``election_simulation``.
- ``shared_log``: ``SharedLogConformance`` tests the engine that an ``ISharedLogKind`` opens.
- ``async_tests``: lets the suites of storages and logs await Deferreds.
- ``faults``: interrupts the commit of a storage at each of its steps.

A suite checks only what its interface says, and never the wording of a message.
"""

import pytest

# Without this call, a failed assertion outside a test module does not show its values.
pytest.register_assert_rewrite(
    *(
        f"{__name__}.{name}"
        for name in (
            "election",
            "election_simulation",
            "oplog",
            "oplog_entries",
            "shared_log",
            "storage",
        )
    )
)
