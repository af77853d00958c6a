"""A new data directory gets a ``.gitignore`` that excludes all of its files."""

from pathlib import Path

from nuntwist.storage.data_directory import DiskFiles


def test_a_gitignore_is_written_only_into_an_empty_directory(tmp_path: Path) -> None:
    files = DiskFiles(str(tmp_path / "data"))
    files.ignore_in_git()
    assert (tmp_path / "data" / ".gitignore").read_text() == "*\n"
    assert files.names() == []
    DiskFiles(str(tmp_path)).ignore_in_git()
    assert not (tmp_path / ".gitignore").exists()
