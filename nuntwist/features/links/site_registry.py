"""Holds the replication state (:class:`Site`) of each linked database while this node is
primary."""

from collections.abc import Callable
from dataclasses import dataclass, field

from twisted.logger import Logger

from nuntwist.base.log_entry import NO_EPOCH, SET, Position
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.features.links.site import Site, is_empty
from nuntwist.model.database import StoredDatabase
from nuntwist.model.link_state import LINEAGE_KEY, OPEN, SITE_KEY, VECTOR_PREFIX, LinkState

_logger = Logger()


@dataclass(eq=False)
class Sites:
    """The linked databases of a node, while it is primary.

    :param random_bytes: returns the given number of random bytes.
    """

    _state: StateMachine
    _journal: Journal
    _node_state: NodeState
    _random_bytes: Callable[[int], bytes]
    _sites: dict[StoredDatabase, Site] = field(default_factory=dict)
    _began = 0
    _is_torn = False

    def new_id(self) -> str:
        """Generate a random replica id, site id or lineage id."""
        return self._random_bytes(8).hex()

    def become_primary(self) -> None:
        """Discard the replication state of the previous epoch. Call this when the node becomes
        primary, before it logs anything."""
        self._sites = {}
        self._began = self._journal.index
        # An empty log without an epoch means that the node was loaded from snapshots alone, which
        # were not all taken at the same log index. The version vector may then cover writes that
        # are missing, and a sync would delete those writes at all other sites.
        oplog = self._journal.oplog
        self._is_torn = oplog.last == Position(NO_EPOCH, oplog.base)

    def of(self, database: StoredDatabase) -> Site | None:
        """Return the Site of a database, or None if the database is not linked.

        :raise CommandError: if this is the first call for it in the epoch, and writes are refused.
        """
        site = self._sites.get(database)
        links = database.links
        if links is None or not links.lineage_id:
            return None
        return site if site is not None else self._resume(database, links)

    def _resume(self, database: StoredDatabase, links: LinkState) -> Site | None:
        site = Site(database, self._state, self._journal, self.new_id())
        if self._is_torn:
            site.store(LINEAGE_KEY, None)
            _logger.warn(
                "the database {name} is no longer linked, because it was loaded from snapshots"
                " alone; to get the data of the other sites, link an empty database",
                name=database.name.decode(),
            )
            return None
        # The previous primary wrote under its own replica id. Add that id to the version vector,
        # but only up to the end of this node's log. Any later writes under that id were lost in the
        # failover or crash, and must be accepted when other sites send them back.
        for replica_id in [own_id for own_id in links.own.values() if own_id not in links.vector]:
            site.store(VECTOR_PREFIX + replica_id.encode(), b"%d" % self._began)
        self._sites[database] = site
        return site

    def join(self, database: StoredDatabase, lineage_id: str, site_id: str) -> Site:
        """Turn an unlinked database into a linked one. Its keys must be sorted.

        :raise CommandError: if the node refuses writes.
        """
        has_data = not is_empty(database)
        self._state.change(database, SET, LINEAGE_KEY, lineage_id.encode() + OPEN * (not has_data))
        site = self._sites[database] = Site(database, self._state, self._journal, self.new_id())
        site.store(SITE_KEY, site_id.encode())
        if has_data:
            site.claim(0)
        return site

    def is_current(self, site: Site) -> bool:
        """Whether a ``Site`` object is still valid: this node has been primary ever since it was
        created, and its database is still linked."""
        return self._sites.get(site.database) is site and self._node_state.is_primary

    def forget(self, number: int) -> None:
        """Discard the Site of a database that was dropped, replaced or unlinked.

        Its syncs must stop immediately. A dropped database is emptied to free its memory, so a sync
        that continued would report all of its keys to the other sites as removed.
        """
        self._sites = {
            linked: site for linked, site in self._sites.items() if linked.number != number
        }
