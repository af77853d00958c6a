"""Decides whether this deployment may delete objects from its file store.

A staging copy that points at the production bucket does not know which objects production needs. So
the store has a marker with a random *deployment id*, and only the deployment with that id deletes.

The id is an internal key of ``$admin``, so it survives a failover, and no backup contains it. A
copied data directory and a snapshot do contain it, so a primary replaces an id that it got that
way. The primary logs the id again at each sweep, so a member that was seeded from a copy and has
then followed its replica set keeps the id. So does a node to which a prefix in S3 was handed over.

The first deployment to use a store may be the staging copy, to which the uploads of production look
unreferenced. So a deployment that uploads to the store of another one marks it as *shared*, and
then neither deletes.
"""

from pathlib import Path
from secrets import token_hex
from typing import Final

from nuntwist.base.log_entry import SET
from nuntwist.core.pipeline.state_machine import StateMachine
from nuntwist.features.files.stores import FileStore, FolderStore
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.file_records import FILE_PREFIX

DEPLOYMENT_KEY: Final = FILE_PREFIX + b"deployment"
SHARED: Final = b"shared"


class Ownership:
    """The id of this deployment, and its claim to the file store."""

    def __init__(self, catalogue: Catalogue, state: StateMachine) -> None:
        self._catalogue = catalogue
        self._state = state
        self._copied_until = 0
        self._directory: Path | None = None

    def note_origin(self, directory: str, copied_until: int) -> None:
        """Note where this node's data is, and where it came from.

        :param directory: the data directory. A store inside it is *private*: a copy has its own.
        :param copied_until: the log index up to which the data came from a copy or from snapshots.
        """
        self._directory = Path(directory)
        self._copied_until = copied_until

    @property
    def has_id(self) -> bool:
        """Whether the deployment has an id, which it gets with its first file."""
        return self._catalogue.admin.value(DEPLOYMENT_KEY) is not None

    @property
    def has_copied_id(self) -> bool:
        """Whether the id is still that of the deployment from which the data came."""
        entry = self._catalogue.admin.find(DEPLOYMENT_KEY)
        return entry is not None and entry.index <= self._copied_until

    def log_id(self, *, replace: bool = False) -> bytes:
        """Write the deployment id to the log, and return it.

        :param replace: whether to choose a new id in any case.
        :raise CommandError: if writes are refused.
        """
        admin = self._catalogue.admin
        current = None if replace or self.has_copied_id else admin.value(DEPLOYMENT_KEY)
        deployment_id = current or token_hex(16).encode()
        self._state.change(admin, SET, DEPLOYMENT_KEY, deployment_id)
        return deployment_id

    def claim(
        self, store: FileStore, deployment_id: bytes, take_over: bool, has_uploaded: bool
    ) -> bool:
        """Mark the store unless another deployment has, and return whether it is ours. This blocks.

        A private store is marked too, because a copy may be configured with its absolute path.

        :param has_uploaded: whether this deployment has issued a ticket since its last claim.
        """
        owner = store.read_marker()
        if owner != deployment_id and (owner is None or take_over or self._is_private(store)):
            store.write_marker(deployment_id)
            return True
        if has_uploaded and owner not in (deployment_id, SHARED):
            store.write_marker(SHARED)
        return owner == deployment_id

    def _is_private(self, store: FileStore) -> bool:
        if self._directory is None or not isinstance(store, FolderStore):
            return False
        return Path(store.location).resolve().is_relative_to(self._directory.resolve())
