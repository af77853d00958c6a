"""Reports the stored secrets that this node cannot decrypt, in the server log and in its status.

Signing keys and the tokens of links are encrypted with the cluster secret, which by default is the
admin's credentials. A new password, or a restore on another node, makes them unreadable. Decryption
is as slow as a login, so each secret is tried once, in the background, and one at a time.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final, override

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from nuntwist.base.clock import IClock, cancel_timer
from nuntwist.base.lifecycle import NodePart
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.state_machine import EntryListeners
from nuntwist.model.access.tokens.secrets import ScryptSecrets, is_sealed
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import SIGNING_KEYS, StoredDatabase
from nuntwist.model.link_state import DIAL_PREFIX

RETRY_SECONDS: Final = 1.0
"""The interval between reviews while the node catches up or restores a database."""
_CAUSE: Final = (
    "encrypted with another NUN_CLUSTER_SECRET or, where that is unset, another NUN_USER or NUN_PWD"
)
_logger = Logger()


@dataclass(eq=False)
class SealedSecrets(NodePart):
    """Tries to decrypt each stored secret, at the start and whenever one is stored."""

    catalogue: Catalogue
    node_state: NodeState
    entry_listeners: EntryListeners
    secrets: ScryptSecrets
    clock: IClock
    _is_readable: dict[bytes, bool] = field(default_factory=dict)
    _logged: set[str] = field(default_factory=set)
    _timer: IDelayedCall | None = None
    _is_running: bool = False
    _is_decrypting: bool = False

    @override
    def start(self) -> None:
        self._is_running = True
        for prefix in (SIGNING_KEYS, DIAL_PREFIX):
            self.entry_listeners.of_keys.append((prefix, lambda *_: self._review_after(0.0)))
        self._review()

    @override
    def stop(self) -> None:
        self._is_running = False
        cancel_timer(self._timer)

    def warnings(self) -> list[str]:
        """Return a sentence with the remedy for each secret that is known to be unreadable."""
        # A full sync replaces the databases without applying log entries.
        self._review()
        return self._known_warnings()

    def _known_warnings(self) -> list[str]:
        stored = _secrets_of(self.catalogue.by_name.values())
        return [warning for sealed, warning in stored if not self._is_readable.get(sealed, True)]

    def _review_after(self, seconds: float) -> None:
        cancel_timer(self._timer)
        if self._is_running:
            self._timer = self.clock.callLater(seconds, self._review)

    def _review(self) -> None:
        if self._is_decrypting or not self._is_running:
            return
        if self.node_state.is_starting:
            # The node may lack the databases, or the entries that have replaced their secrets.
            self._review_after(RETRY_SECONDS)
            return
        stored = {sealed for sealed, _ in _secrets_of(self.catalogue.by_id.values())}
        for replaced in self._is_readable.keys() - stored:
            del self._is_readable[replaced]
        if untried := stored - self._is_readable.keys():
            Deferred.fromCoroutine(self._decrypt(untried))
            return
        warnings = set(self._known_warnings())
        for warning in sorted(warnings - self._logged):
            _logger.warn("{problem}", problem=warning)
        self._logged = warnings
        if _secrets_of(self.catalogue.staged()):
            # A restored database gets its name, which the warning needs, at the end.
            self._review_after(RETRY_SECONDS)

    async def _decrypt(self, untried: set[bytes]) -> None:
        self._is_decrypting = True
        try:
            while untried and self._is_running:
                sealed = untried.pop()
                self._is_readable[sealed] = await self.secrets.unseal(sealed) is not None
        finally:
            self._is_decrypting = False
        self._review()


def _secrets_of(databases: Iterable[StoredDatabase]) -> list[tuple[bytes, str]]:
    """Return each encrypted secret, with the warning that applies if it is unreadable."""
    found = []
    for database in databases:
        name = database.name.decode()
        keys = database.value(SIGNING_KEYS) or b""
        if is_sealed(keys):
            warning = (
                f"the database {name} refuses signed tokens, because its signing keys were"
                f" {_CAUSE}: set them again with `nun-db signing-keys -d {name} FILE`"
            )
            found.append((keys, warning))
        outgoing = database.links.dials if database.links else {}
        for urls, login in outgoing.items():
            user, _, token = login.partition(b" ")
            warning = (
                f"a link of the database {name} cannot connect, because its token was {_CAUSE}:"
                f" add it again with `nun-db link add -d {name} {urls} {user.decode()}`"
            )
            found.append((token, warning))
    return found
