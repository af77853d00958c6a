"""Which rules a single node has after a series of starts."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from nuntwist.errors import StartError
from nuntwist.model.access.rules import parser
from nuntwist.server import deployment
from nuntwist.storage.data_directory import MemoryFiles, replace_durably
from nuntwist.testing import MemoryNode

FIRST, SECOND, THIRD, EMERGENCY = (f'[keys.{key}]\nread = "anyone"\n' for key in "abcd")
LOOPHOLE = FIRST + "schema.maxLength = 3\n"


class Server:
    """A node whose data outlasts the starts of several releases."""

    def __init__(self, folder: Path) -> None:
        self.node = MemoryNode().node
        self.files = MemoryFiles()
        self.rules_file = folder / "rules.toml"

    def start(self, text: str, fails: bool = False, creates_database: bool = True) -> str | None:
        """Start a release, and return the rules that its first client would see."""
        self.rules_file.write_text(text)
        attempt = deployment.Deployment(self.node.core, self.files, "app", self.rules_file)
        attempt.begin(creates_database)
        database = self.node.core.catalogue.by_name.get(b"app")
        rules = None if database is None else parser.text_of(database)
        if not fails:
            attempt.finish()
        return rules

    def set_rules(self, text: str) -> None:
        database = self.node.core.catalogue.by_name[b"app"]
        self.node.core.rules.store(database, text, parser.parse(text, is_stored=True))


@pytest.fixture
def server(tmp_path: Path) -> Server:
    server = Server(tmp_path)
    assert server.start(FIRST) == FIRST
    return server


def test_only_a_changed_file_replaces_rules_that_an_admin_has_set(server: Server) -> None:
    server.set_rules(EMERGENCY)
    assert server.start(FIRST) == EMERGENCY
    assert server.start(SECOND) == SECOND
    assert server.start(FIRST) == FIRST


@pytest.mark.parametrize("before", [FIRST, EMERGENCY])
def test_a_rollback_undoes_all_failed_starts(server: Server, before: str) -> None:
    server.set_rules(before)
    for text in (SECOND, SECOND, THIRD):
        assert server.start(text, fails=True) == text
    assert server.start(FIRST) == before


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("starts_unchanged", [False, True])
def test_loopholes_from_before_an_upgrade_load_also_in_a_rollback(
    server: Server, fails: bool, starts_unchanged: bool
) -> None:
    server.set_rules(LOOPHOLE)
    server.files.remove(deployment.RECORD_NAME)
    if starts_unchanged:
        assert server.start(LOOPHOLE) == LOOPHOLE
    assert server.start(SECOND, fails=fails) == SECOND
    assert server.start(LOOPHOLE) == LOOPHOLE


@pytest.mark.parametrize("text", [LOOPHOLE, "[keys"])
def test_unfit_new_rules_fail_the_start(server: Server, text: str) -> None:
    with pytest.raises(StartError, match=r"rules\.toml cannot be deployed"):
        server.start(text)
    assert server.start(FIRST) == FIRST


def test_a_missing_database_can_be_left_to_a_restore(tmp_path: Path) -> None:
    assert Server(tmp_path).start(FIRST, creates_database=False) is None


def test_a_full_disk_prevents_only_a_start_with_changed_rules(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.files.remove(deployment.RECORD_NAME)
    monkeypatch.setattr(deployment, "replace_durably", Mock(side_effect=OSError(28, "no space")))
    index = server.node.core.journal.index
    with pytest.raises(StartError, match="no space"):
        server.start(SECOND)
    assert server.start(FIRST) == FIRST
    assert server.node.core.journal.index == index


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff"])
def test_a_damaged_record_is_named(server: Server, content: bytes) -> None:
    replace_durably(server.files, deployment.RECORD_NAME, content)
    with pytest.raises(StartError, match=r"deployment\.json .* remove it"):
        server.start(FIRST)


ANONYMOUS = 'auth.anonymous = "10/hour"\n'
ACCOUNTS = "[auth.accounts]\n"


def with_anonymous_users(folder: Path) -> Server:
    server = Server(folder)
    server.start(ANONYMOUS)
    server.node.core.writer.write_unchecked(
        server.node.core.catalogue.by_name[b"app"], b"notes/1", b"1"
    )
    return server


@pytest.mark.parametrize("has_record", [True, False])
def test_accounts_replace_anonymous_users_only_in_two_steps(
    tmp_path: Path, has_record: bool
) -> None:
    server = with_anonymous_users(tmp_path)
    if not has_record:
        server.files.remove(deployment.RECORD_NAME)
    for _ in range(2):
        with pytest.raises(StartError, match=r"cannot be deployed: .* keep auth\.anonymous for"):
            server.start(ACCOUNTS)
    for text in (ANONYMOUS, ANONYMOUS + ACCOUNTS, ACCOUNTS):
        assert server.start(text) == text


def test_an_empty_database_gets_accounts_in_one_step(tmp_path: Path) -> None:
    server = with_anonymous_users(tmp_path)
    server.node.core.writer.write_unchecked(
        server.node.core.catalogue.by_name[b"app"], b"notes/1", None
    )
    assert server.start(ACCOUNTS) == ACCOUNTS


@pytest.mark.parametrize("has_served", [False, True])
def test_a_backup_from_before_the_accounts_gets_the_rules_of_the_release(
    tmp_path: Path, has_served: bool
) -> None:
    server = Server(tmp_path)
    if has_served:
        server.start(ACCOUNTS)
    deployment.forget_lost_rules(MemoryNode().node.core.catalogue, server.files)
    server.node = with_anonymous_users(tmp_path).node
    assert server.start(ACCOUNTS) == ACCOUNTS
