"""The calls of a database inside the process of a node.

:mod:`nuntwist.features.plugins.in_process.local_database` implements them.
"""

from abc import ABC, abstractmethod
from typing import Any

from twisted.internet.defer import Deferred

from nuntwist.client import twisted


class LocalDatabase(twisted.Database, ABC):
    """One database, for code in the process of a node. ``NodeService.database`` creates it.

    It has the calls of the Twisted client, except for watches, ``listen``, ``command`` and
    ephemeral keys. Call them in the thread of the reactor. Requests run in order, with admin rights
    and without a default timeout. On a secondary, writes are forwarded to the primary. Writes are
    subject to validators and quotas, and use the node's write concern.

    :ivar name: the name of the database, which need not exist yet.
    """

    name: str

    @abstractmethod
    def create(self, token: str | None = None, strategy: str = "none") -> Deferred[bool]:
        """Create the database unless it exists; fires with whether it was created.

        :param token: the token with which clients log in; by default a random one. An existing
            database keeps its token, and a warning is logged if the given one differs.
        :param strategy: how version conflicts in NunDB's classic protocol are resolved: ``none``,
            ``newer`` or ``arbiter``.
        """

    @abstractmethod
    def request(self, method: str, /, **params: Any) -> Deferred[dict[str, Any]]:
        """Call ``get``, a write, ``publish`` or a plugin's command. The parameters and the result
        are those of the JSON dialect."""
