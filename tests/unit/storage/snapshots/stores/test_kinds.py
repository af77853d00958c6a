"""The configuration selects a snapshot storage by name, either built in or from a plugin."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred

import twisted.plugins
from nuntwist.config import make_config
from nuntwist.errors import ConfigError, StartError
from nuntwist.model.plugin_arguments.storage_setup import StorageSetup
from nuntwist.storage.data_directory import MemoryFiles
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.storage.snapshots.stores.kinds import make_storage

PLUGIN = """
from twisted.plugin import IPlugin
from zope.interface import implementer
from nuntwist.interfaces import IStorageKind
from nuntwist.storage.snapshots.stores.disk import DiskStorage

@implementer(IPlugin, IStorageKind)
class Forgetful:
    name = "forgetful"

    def make(self, setup):
        storage = DiskStorage(setup.files, setup.in_thread)
        storage.made_for = setup
        return storage

forgetful = Forgetful()
"""


@pytest.fixture
def plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Install two plugins, one of which fails to import."""
    (tmp_path / "forgetful_plugin.py").write_text(PLUGIN)
    (tmp_path / "broken_plugin.py").write_text("import nothing_that_there_is\n")
    monkeypatch.setattr(twisted.plugins, "__path__", [*twisted.plugins.__path__, str(tmp_path)])


def setup(**settings: str) -> StorageSetup:
    environment = {f"NUN_{name}": value for name, value in settings.items()}
    return StorageSetup(make_config({}, environment), MemoryFiles(), maybeDeferred, True)


@pytest.mark.usefixtures("plugin")
def test_a_storage_of_a_plugin_is_found_by_its_name() -> None:
    given = setup(STORAGE_STRATEGY="Forgetful")
    created: Any = make_storage(given)
    assert created.made_for == given
    with pytest.raises(StartError, match="set only NUN_STORAGE_STRATEGY"):
        make_storage(setup(STORAGE_READ_STRATEGY="forgetful"))


S3 = {"S3_BUCKET": "bucket", "S3_PREFIX": "p", "S3_KEY_ID": "id", "S3_SECRET_KEY": "k"}


@pytest.mark.parametrize(
    ("given", "source", "target"),
    [
        ({}, None, None),
        ({"STORAGE_STRATEGY": "s3"}, "p", "p"),
        ({"STORAGE_READ_STRATEGY": "s3"}, "p", None),
        ({"STORAGE_WRITE_STRATEGY": "s3"}, None, "p"),
        ({"STORAGE_STRATEGY": "s3", "S3_READ_PREFIX": "/p/"}, "p", "p"),
        ({"STORAGE_STRATEGY": "s3", "S3_READ_PREFIX": "q"}, "q", "p"),
        ({"STORAGE_READ_STRATEGY": "s3", "S3_READ_PREFIX": "q"}, "q", None),
    ],
)
def test_the_settings_select_the_s3_prefixes_to_read_from_and_write_to(
    given: dict[str, str], source: str | None, target: str | None
) -> None:
    created: Any = make_storage(setup(**S3, **given))
    assert isinstance(created, DiskStorage)
    if source is target is None:
        assert created.copy is None
        return
    prefixes = (created.copy.source, created.copy.target)
    assert [prefixe and prefixe.uri() for prefixe in prefixes] == [
        one and f"s3://bucket/{one}" for one in (source, target)
    ]
    assert (prefixes[0] is prefixes[1]) == (source == target)


def test_importing_the_server_and_the_cli_does_not_import_boto3() -> None:
    # Use a new process, because this one has already imported boto3.
    listed = "[m for m in sys.modules if m.startswith('boto')]"
    code = f"import sys, nuntwist.composition, nuntwist.cli; print({listed})"
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert (ended.stdout, ended.stderr) == ("[]\n", "")


@pytest.mark.usefixtures("plugin")
def test_an_unknown_storage_name_stops_the_start_and_lists_the_known_names() -> None:
    with pytest.raises(StartError, match=r"There is no storage 'tape', .*: disk, s3, forgetful"):
        make_storage(setup(STORAGE_STRATEGY="tape"))


@pytest.mark.parametrize("name", ["", "Über", "a b", "-x", "9"])
def test_a_malformed_storage_name_is_refused_and_an_empty_one_means_disk(name: str) -> None:
    if not name:
        assert isinstance(make_storage(setup(STORAGE_STRATEGY=name)), DiskStorage)
        return
    with pytest.raises(ConfigError, match="it must be disk, s3, or the name of a plugin"):
        setup(STORAGE_STRATEGY=name)
