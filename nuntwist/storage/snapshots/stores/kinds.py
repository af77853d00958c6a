"""Creates the storage that the configuration names.

``disk`` and ``s3`` are built in. Any other name is looked up among Twisted's plugins
(:class:`nuntwist.interfaces.IStorageKind`, docs/reference/plugins.md).
"""

from nuntwist.errors import StartError
from nuntwist.interfaces import IStorage, IStorageKind
from nuntwist.model.plugin_arguments.storage_setup import StorageSetup
from nuntwist.plugin_loading import find_plugin, starting
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.heartbeat import PrefixHeartbeat

# This loads boto3, which takes half a second.
lazy from nuntwist.storage.snapshots.stores.s3 import BucketCopy, Prefix, connect

S3 = "s3"
BUILT_IN_STORAGES = ("disk", S3)


def make_storage(setup: StorageSetup) -> IStorage:
    """Create the storage of a node; it is not opened yet.

    :raise StartError: if there is no storage of that name, or a package it needs is not installed.
    """
    config = setup.config
    read = config.read_strategy
    write = config.write_strategy
    if read in BUILT_IN_STORAGES and write in BUILT_IN_STORAGES:
        copy = make_copy(setup) if S3 in (read, write) else None
        return DiskStorage(setup.files, setup.in_thread, copy)
    if read != write:
        raise StartError(
            f"Snapshots cannot be read from {read!r} and written to {write!r}: set only"
            " NUN_STORAGE_STRATEGY, and move the data with `nun-db backup` and `nun-db restore`."
        )
    asked = f"storage {read!r}, which NUN_STORAGE_STRATEGY asks for"
    kind: IStorageKind = find_plugin(IStorageKind, dict.fromkeys(BUILT_IN_STORAGES), read, asked)
    with starting(f"The storage {read}"):
        storage: IStorage = kind.make(setup)
    return storage


def make_copy(setup: StorageSetup) -> BucketCopy:
    """Create the copy in S3 that the configuration describes; it is not opened yet.

    :raise StartError: if boto3 is not installed, or refuses a setting.
    """
    config = setup.config
    inflight = config.s3_max_inflight_requests
    retries = config.s3_retry
    # The heartbeat needs a connection beside those of the uploads.
    pool_size = inflight + 1
    session = connect(config.s3_api_url, config.s3_key_id, config.s3_secret_key, pool_size, retries)
    own = Prefix(session, config.s3_bucket, config.s3_prefix.lstrip("/"), retries)
    other = own
    if config.s3_read_prefix and config.s3_read_prefix != config.s3_prefix:
        other = Prefix(session, config.s3_bucket, config.s3_read_prefix.lstrip("/"), retries)
    target = own if config.write_strategy == S3 else None
    return BucketCopy(
        setup.files,
        setup.is_new,
        source=other if config.read_strategy == S3 else None,
        target=target,
        inflight=inflight,
        may_be_copy=setup.may_be_copy,
        heartbeat=None if target is None else PrefixHeartbeat(target, node_id=setup.node_id),
        service=config.s3_api_url,
    )
