"""Where the objects are stored (``NUN_FILES``). All calls block.

- ``base``    the interface, and the names of objects
- ``folder``  a folder, which the processes of one node share
- ``s3``      a prefix of a bucket, which all nodes share
- ``memory``  for in-memory nodes
"""

from nuntwist.features.files.stores.base import FileStore, MissingObject, NoRoom
from nuntwist.features.files.stores.folder import FolderStore
from nuntwist.features.files.stores.memory import MemoryStore
from nuntwist.settings import Settings

# These load boto3, which takes half a second.
lazy from nuntwist.features.files.stores.s3 import S3Store
lazy from nuntwist.storage.snapshots.stores.s3 import connect

__all__ = ["FileStore", "FolderStore", "MemoryStore", "MissingObject", "NoRoom", "open_store"]


def open_store(location: str, settings: Settings) -> FileStore:
    """Return the store in a folder or at ``s3://BUCKET/PREFIX``, without accessing it yet.

    :param settings: has the address and the credentials of S3.
    :raise StartError: if boto3 is needed and not installed, or refuses a setting.
    """
    if not location.startswith("s3://"):
        return FolderStore(location)
    bucket, _, prefix = location.removeprefix("s3://").partition("/")
    client = connect(
        settings.s3_api_url, settings.s3_key_id, settings.s3_secret_key, retries=settings.s3_retry
    )
    return S3Store(client, bucket, prefix.strip("/"), settings.s3_retry)
