"""The admin operations on links, which synchronise a database with its copy at another site.
:mod:`nuntwist.features.links` does the work."""

from dataclasses import dataclass
from itertools import islice
from typing import Final
from urllib.parse import urlsplit

from msgspec import Raw, json
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nuntwist.base.addresses import hide_credentials, is_loopback
from nuntwist.base.log_entry import stamp_milliseconds
from nuntwist.client.errors import Invalid
from nuntwist.client.settings import refuse_credentials, websocket_url
from nuntwist.core.operations.common import depends_on_all, named, refuse_if_dropped, selected
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, ErrorKind, shorten
from nuntwist.features.links.crdt import CrdtEntry, ranked
from nuntwist.features.links.results import Candidate, ConflictList, SiteConflict
from nuntwist.features.links.service import Links
from nuntwist.features.links.site import record_of
from nuntwist.model import json_values
from nuntwist.model.access.tokens.secrets import ScryptSecrets
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import StoredDatabase
from nuntwist.model.link_state import DIAL_PREFIX

ALL: Final = b"all"
MAX_URLS: Final = 2_000
"""The maximum total length of a link's URLs, in bytes."""
LISTED: Final = 100
LISTED_BYTES: Final = 256 << 10
"""The maximum total size of the values in one response to the ``conflicts`` operation, in bytes.
``LISTED`` is the maximum number of conflicts in it."""
_logger = Logger()


@dataclass(eq=False)
class LinkOperations:
    """The operations that create, remove and inspect the links between a database and its copies at
    other sites."""

    catalogue: Catalogue
    links: Links
    secrets: ScryptSecrets

    @operation(Needs.ADMIN, writes=True, waits=True)
    def link_db(
        self, session: Session, name: bytes, urls: bytes, user: bytes, token: bytes
    ) -> Deferred[None]:
        """Start to synchronise a database with the database of the same name at another site. This
        site opens the connection."""
        database = named(self.catalogue, name)
        links = self.links
        plain = _check_urls(urls)
        links.site_or_hello(database)

        def store(sealed: bytes) -> None:
            refuse_if_dropped(self.catalogue, database)
            site, hello = links.site_or_hello(database)
            site = site or links.parts.sites.join(database, hello.lineage_id, hello.site)
            site.store(DIAL_PREFIX + urls, user + b" " + sealed)
            links.review()
            if plain:
                _logger.warn(
                    "the link of {name} to {url} has no TLS, so its token and its data can be read"
                    " in transit; use wss://, unless the network is private",
                    name=name.decode(),
                    url=plain[0],
                )

        return self.secrets.seal(token).addCallback(store)

    @operation(Needs.ADMIN, writes=True, waits=True)
    def unlink_db(self, session: Session, name: bytes, link: bytes) -> None:
        """Remove one link between a database and another site. The link name ``all`` removes all
        its links, and the state that the database stores for synchronisation."""
        database = named(self.catalogue, name)
        links = self.links
        site = links.parts.sites.of(database)
        text = link.decode()
        if site is None:
            raise CommandError(b"the database is not linked", ErrorKind.NOT_FOUND)
        state = site.links
        # If the only link has never connected, no other site knows about this one, so all
        # synchronisation state can be removed together with the link.
        if link == ALL or (list(state.dials) == [text] and not state.peers and site.is_alone):
            links.leave(site)
        elif text in state.dials:
            site.store(DIAL_PREFIX + link, None)
        elif text in state.peers:
            links.forget_caller(site, text)
        else:
            shown = shorten(hide_credentials(text).encode())
            raise CommandError(b"there is no such link: " + shown, ErrorKind.NOT_FOUND)
        links.review()

    @operation(Needs.ADMIN, writes=True, waits=True, only_reports=True)
    def link_state(self, session: Session, name: bytes) -> Written:
        """Describe the links of a database, as JSON text. This is declared as a write because only
        the primary knows their state, and secondaries forward only writes."""
        report = self.links.report(named(self.catalogue, name))
        return Written(None, (json.encode(report).decode(),))

    @operation(Needs.ADMIN, sets_index=True)
    def conflicts(self, session: Session, name: bytes, after: bytes) -> ConflictList:
        """List the keys to which linked sites have written different values concurrently, starting
        after the key ``after``."""
        database = named(self.catalogue, name)
        found = list[SiteConflict]()
        size = 0
        depends_on_all(session, database)
        if database.links is None or not database.links.lineage_id:
            return ConflictList(total=0, conflicts=[], next=None)
        keys = database.links.conflicts
        for key in islice(keys.irange(after, None, (False, False)), LISTED + 1):
            if len(found) == LISTED or size > LISTED_BYTES:
                return ConflictList(total=len(keys), conflicts=found, next=found[-1].key)
            values = ranked(record_of(database, key).entries)
            entry = database.find(key)
            assert entry is not None
            winner, *siblings = (_candidate(database, value) for value in values)
            version = json_values.version_of(entry).decode()
            found.append(SiteConflict(key.decode(), version, winner, siblings))
            size += sum(len(value.value or b"") for value in values)
        return ConflictList(total=len(keys), conflicts=found, next=None)

    @operation(Needs.DATABASE, reads=False)
    def link_frame(self, session: Session, text: str) -> None:
        """Handle a synchronisation message from a linked site that has connected to this node."""
        self.links.receive(session, selected(session), text)


def _check_urls(urls: bytes) -> list[str]:
    """Validate a link's URLs, and return those that reach another machine without TLS.

    :raise CommandError: if one is not the URL of a node.
    """
    if len(urls) > MAX_URLS:
        raise CommandError(b"the URLs of a link may have %d bytes" % MAX_URLS)
    try:
        # This comes first, because a password may contain a comma.
        refuse_credentials(urls.decode())
        checked = [websocket_url(url) for url in urls.decode().split(",")]
    except Invalid as error:
        raise CommandError(shorten(str(error).encode(), 200)) from None
    plain = [url for url in checked if url.startswith("ws:")]
    return [url for url in plain if not is_loopback(urlsplit(url).hostname or "")]


def _candidate(database: StoredDatabase, entry: CrdtEntry) -> Candidate:
    assert database.links is not None
    value = Raw(json_values.to_json(entry.value or b""))
    time = stamp_milliseconds(entry.stamp)
    return Candidate(value, time / 1e3, entry.replica_id in database.links.own.values())
