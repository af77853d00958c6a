"""Keeps a node with a different cluster secret out of a replica set.

Nodes prove the secret to each other when they connect, but a node that has the URL of NATS or
PostgreSQL needs no such connection to copy the log, or to become primary while the primary is down.
So each entry carries a *verifier* of the secret of its primary, and a node compares that of the
newest entry with its own.

The verifier is a scrypt hash, salted with the random id of the replica set. The secret may be the
password of the admin, so guessing it is made as expensive as guessing a stored token. This protects
against a wrong configuration, not against an attacker: anyone who can write to the shared log can
write any verifier.

An entry of release 1.0.0 has no verifier and admits every node; the next primary adds one.
"""

from typing import Final

from nuntwist.base.manual import manual
from nuntwist.cluster.shared_log.entries import EngineEntry
from nuntwist.errors import StartError
from nuntwist.model.access.tokens.secrets import derive

VERIFIER_BYTES: Final = 8
"""The length in bytes of a verifier, the hash of the cluster secret in each entry of the shared
log. It is short because every entry carries one."""
COPY_ADVICE: Final = (
    "To make a copy that can run, use nun-db backup-app on the original, and restore-app under a"
    " new NUN_SET_NAME; without an application, use backup and restore"
    f" ({manual('operations/staging.md')})"
)
OTHER_SECRET: Final = (
    "The replica set in the engine has another secret than this node, which therefore stops. If the"
    " engine's data was copied from another installation, do not use the secret of that one."
    f" {COPY_ADVICE}. A new installation needs its own NUN_OPLOG or NUN_SET_NAME. Only if the node"
    " belongs to this replica set, give it the same NUN_CLUSTER_SECRET, or the same NUN_USER and"
    f" NUN_PWD where that is not set; {manual('operations/engine-runbooks.md')} says how to change"
    " the secret."
)


class OtherSecret(StartError):
    """The newest entry of the log was written with a secret that this node does not have."""


class SetSecret:
    """Creates and checks verifiers: the hashes of the cluster secret that the entries of the shared
    log carry.

    :param previous: the old secret, which is still accepted during a rotation; empty if none.
    :param log_n: the cost of scrypt; tests lower it.
    """

    def __init__(self, secret: bytes, previous: bytes, log_n: int) -> None:
        self._secrets = (secret, previous) if previous else (secret,)
        self._log_n = log_n
        self._set_id: int | None = None
        self._verifiers: list[bytes] = []

    def _verifiers_of(self, set_id: int) -> list[bytes]:
        # This blocks for some 50 ms, but only once, before the node has joined its replica set.
        if set_id != self._set_id:
            salt = b"nuntwist set %016x" % set_id
            hashes = [derive(secret, salt, self._log_n) for secret in self._secrets]
            self._set_id = set_id
            self._verifiers = [digest[:VERIFIER_BYTES] for digest in hashes]
        return self._verifiers

    def verifier(self, set_id: int) -> bytes:
        """Return the hash of the cluster secret that this node puts into each entry that it
        appends."""
        return self._verifiers_of(set_id)[0]

    def check(self, entry: EngineEntry) -> None:
        """Check that the newest entry of the shared log was written with this node's cluster
        secret.

        :raise OtherSecret: if the primary that wrote the entry had another secret.
        """
        if entry.verifier and entry.verifier not in self._verifiers_of(entry.set_id):
            raise OtherSecret(OTHER_SECRET)
