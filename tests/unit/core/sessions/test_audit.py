"""The audit log records logins and admin commands, without secrets."""

import errno
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import LogEvent, Logger, globalLogPublisher

from nuntwist.base.log_throttle import LOG_SECONDS
from nuntwist.core.protocol.classic.commands import BY_WORD, TABLE, ArgumentKind
from nuntwist.core.sessions.audit import Audit, shown
from nuntwist.server.logger import AuditFile
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.rules import BOARDS, Site
from tests.support.memory_sets.forwarding_set import formed, responses


@pytest.fixture
def noted() -> Iterator[list[tuple[str, ...]]]:
    """The user, database, command, arguments and outcome of each audit event."""
    events: list[tuple[str, ...]] = []

    def see(event: LogEvent) -> None:
        if event.get("log_namespace") == "nuntwist.audit":
            names = ("who", "database", "command", "arguments", "outcome")
            events.append(tuple(str(event[name]) for name in names))

    globalLogPublisher.addObserver(see)
    yield events
    globalLogPublisher.removeObserver(see)


def audited() -> MemoryNode:
    node = MemoryNode()
    node.core.pipeline.dispatcher.audit = Audit(node.core.catalogue, node.core.registry.operations)
    return node


def test_logins_and_admin_commands_are_audited_without_secrets(
    noted: list[tuple[str, ...]],
) -> None:
    node = audited()
    admin = node.tcp()
    for command in (
        "auth nun wrong",
        "auth nun nun-pwd",
        "auth nun wrong",
        "list-users",
        "create-db d hush",
        "create-db d hush",
        "use-db d hush",
        "create-user ana hush2",
        "set-permissions ana r *|i count",
        "set-token close ana hush3",
        "set $$note hush4",
        "get $$token",
        "set plain hush5",
        "get plain",
        "keys",
        "ping",
        "nonsense",
    ):
        admin.ask(command)
    assert noted == [
        ("nobody", "-", "auth", "nun ***", "invalid"),
        ("admin", "-", "auth", "nun ***", "ok"),
        # The session stays an admin after a wrong password, but the attempt is logged as invalid.
        ("admin", "-", "auth", "nun ***", "invalid"),
        ("admin", "-", "list-users", "", "error log in first"),
        ("admin", "-", "create-db", "d *** none", "ok"),
        ("admin", "-", "create-db", "d *** none", "error database already exists"),
        ("admin", "d", "use-db", "d ***", "ok"),
        ("admin", "d", "create-user", "ana ***", "ok"),
        ("admin", "d", "set-permissions", "ana r *|i count", "ok"),
        ("admin", "d", "set-token", "close ana ***", "ok"),
        ("admin", "d", "set", "$$note ***", "ok"),
        ("admin", "d", "get", "$$token", "ok"),
    ]
    assert "hush" not in str(noted)


def test_refused_logins_and_admin_commands_are_audited_too(noted: list[tuple[str, ...]]) -> None:
    node = audited()
    node.admin("create-db d t", "use-db d t", "create-user ana hush").close()
    noted.clear()
    client = node.tcp()
    for command in (
        "use-db nowhere hush",
        "use-db d hush",
        "use-db d ana hush",
        "use-db d ana wrong",
        "create-db e hush",
        "remove $$user_ana",
        "use-db d two hush words",
        "use-db $admin ana hush",
        "set a 1",
    ):
        client.ask(command)
    assert noted == [
        ("nobody", "-", "use-db", "nowhere ***", "error there is no such database"),
        ("nobody", "-", "use-db", "d ***", "error Invalid token"),
        ("user ana", "d", "use-db", "d ana ***", "ok"),
        ("user ana", "d", "use-db", "d ana ***", "error Invalid token"),
        ("user ana", "d", "create-db", "e *** none", "error Not auth"),
        ("user ana", "d", "remove", "$$user_ana", "error permission denied"),
        # A word that is not a user's name may be part of a password, so it is masked.
        ("nobody", "-", "use-db", "d *** ***", "error Invalid token"),
        ("nobody", "-", "use-db", "$admin *** ***", "error Invalid token"),
    ]


def test_a_permission_list_is_audited_in_full_up_to_a_limit(noted: list[tuple[str, ...]]) -> None:
    node = audited()
    admin = node.admin("create-db d t", "use-db d t")
    noted.clear()
    listed = "r " + ",".join(f"part{n}*" for n in range(100))
    for command in ("set-permissions ana", "set $$permission_$ana", "set-safe $$permission_$ana 9"):
        admin.ask(f"{command} {listed}")
    admin.ask("set $$permission_$ana")
    admin.ask("set-permissions ana r " + "x" * 5_000)
    assert [arguments for *_, arguments, _ in noted] == [
        f"ana {listed}",
        f"$$permission_$ana {listed}",
        f"$$permission_$ana 9 {listed}",
        "$$permission_$ana",
        f"ana r {'x' * 4_094}...",
    ]


def test_a_change_of_the_rules_is_audited(noted: list[tuple[str, ...]]) -> None:
    node = audited()
    node.admin("create-db d t")
    page = node.page("d", "nun-pwd", user="nun")
    for text in ("", None):
        page.call("set_rules", text=text)
    assert noted[-2:] == [("admin", "d", word, "", "ok") for word in ("set_rules", "remove_rules")]


def test_nothing_is_audited_by_default(noted: list[tuple[str, ...]]) -> None:
    MemoryNode().admin("create-db d t").close()
    assert noted == []


def test_a_forwarded_command_is_audited_on_the_secondary_and_the_primary(
    noted: list[tuple[str, ...]],
) -> None:
    three = formed()
    for node in three.nodes.values():
        node.core.pipeline.dispatcher.audit = Audit(
            node.core.catalogue, node.core.registry.operations
        )
    admin = three.nodes[2].admin("use-db d t")
    noted.clear()
    assert responses(three, admin, "create-user ana hush") == "ok \n"
    assert noted == [
        ("admin", "d", "create-user", "ana ***", "forwarded"),
        ("admin", "d", "create-user", "ana ***", "ok"),
    ]


def test_each_pattern_removal_is_audited_with_its_user(noted: list[tuple[str, ...]]) -> None:
    site = Site(BOARDS, audited())
    long_pattern = "orders/" + "x" * 300 + "*"
    site.back_end.call("remove", pattern=long_pattern)
    site.back_end.call("remove", key="orders/1")
    site.admin.call("remove", pattern="*")
    site.visitor("ann").call("remove", pattern="cards/signed:ann/b/*")
    site.node.request(b"DELETE", "", b"/v1/db/d/keys?pattern=a/*", b"Authorization: Bearer t")
    site.node.request(b"DELETE", "", b"/v1/db/d/keys?pattern=b/*")
    assert [
        (who, database, pattern, outcome.split()[0])
        for who, database, command, pattern, outcome in noted
        if command == "remove_matching"
    ] == [
        ("token", "d", long_pattern, "ok"),
        ("admin", "d", "*", "ok"),
        ("signed signed:ann", "d", "cards/signed:ann/b/*", "ok"),
        ("token", "d", "a/*", "ok"),
        ("visitor", "d", "b/*", "error"),
    ]


def test_a_forwarded_pattern_removal_is_audited_on_both_nodes(noted: list[tuple[str, ...]]) -> None:
    three = formed()
    for node in three.nodes.values():
        node.core.pipeline.dispatcher.audit = Audit(
            node.core.catalogue, node.core.registry.operations
        )
    admin = three.nodes[2].admin("use-db d t")
    responses(three, admin, "create-user ana hush")
    responses(three, admin, "set-permissions ana rwx *")
    page = three.nodes[2].page("d", "hush", user="ana")
    noted.clear()
    page.call("remove", pattern="orders/*")
    responses(three, admin, "ping")
    assert noted == [
        ("user ana", "d", "remove_matching", "orders/*", "forwarded"),
        ("user ana", "d", "remove_matching", "orders/*", "ok"),
    ]


@pytest.mark.parametrize("command", TABLE, ids=lambda command: command.word)
def test_the_command_table_marks_exactly_the_secret_arguments(command: Any) -> None:
    """Tokens, passwords, values, encoded data and nested commands count as secret."""
    for argument in command.arguments:
        likely = argument.name in ("TOKEN", "PWD", "VALUE", "VALUE64", "BASE64", "COMMAND", "KEYS")
        if command.word != "help":
            assert argument.secret == likely, argument


def test_no_argument_that_is_secret_is_shown() -> None:
    for command in TABLE:
        words = {
            ArgumentKind.WORD: b"hush",
            ArgumentKind.REST: b"hush hush",
            ArgumentKind.VERSION: 1,
            ArgumentKind.NUMBER: 1,
        }
        texts = shown(command, [words[argument.kind] for argument in command.arguments])
        for argument, text in zip(command.arguments, texts, strict=True):
            assert ("hush" not in text) >= argument.secret
    assert shown(BY_WORD[b"use-db"], (b"d", b"pass", b"word more")) == [
        "d",
        "***",
        "***",
    ]


# -- the file --


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_the_audit_file_gets_one_json_line_per_audit_event_and_nothing_else(tmp_path: Path) -> None:
    path = tmp_path / "audit.json"
    path.write_text('{"before": 1}\n')
    file = AuditFile(str(path), Clock())
    try:
        Logger(namespace="nuntwist.other").info("no part of it")
        audited().admin("create-db d hush").close()
    finally:
        file.close()
    audited().admin("create-db e t").close()
    first, auth, create = lines(path)
    assert first == {"before": 1}
    assert auth["fields"]["command"] == "auth"
    assert auth["logger"] == "nuntwist.audit"
    assert create["fields"] == {
        "peer": create["fields"]["peer"],
        "who": "admin",
        "database": "-",
        "command": "create-db",
        "arguments": "d *** none",
        "outcome": "ok",
    }
    assert "hush" not in path.read_text()


def test_a_new_audit_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    AuditFile(str(tmp_path / "new"), Clock()).close()
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o600
    with pytest.raises(OSError, match="No such file"):
        AuditFile(str(tmp_path / "not" / "there"), Clock())


def test_a_full_disk_drops_audit_lines_reports_them_and_fails_no_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, log_lines = Clock(), list[LogEvent]()

    def see(event: LogEvent) -> None:
        if event.get("lost"):
            log_lines.append(event)

    def full(*_: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    file = AuditFile(str(tmp_path / "audit"), clock)
    globalLogPublisher.addObserver(see)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(os, "write", full)
            assert audited().admin("create-db d t").ask("ping") == "pong\nok \n"
            file.writer.close()
            audited().admin().close()
            assert [event["lost"] for event in log_lines] == [2]
            clock.advance(LOG_SECONDS)
            file.writer.close()
        audited().admin().close()
        assert [event["lost"] for event in log_lines] == [2, 3]
    finally:
        globalLogPublisher.removeObserver(see)
        file.close()
    gap, auth = lines(tmp_path / "audit")
    assert gap["message"] == "3 lines dropped here; the output was blocked or full"
    assert auth["fields"]["command"] == "auth"


def test_another_program_may_truncate_the_file(tmp_path: Path) -> None:
    path = tmp_path / "audit.json"
    file = AuditFile(str(path), Clock())
    try:
        admin = audited().admin()
        file.writer.call(lambda: path.write_text(""))
        admin.ask("create-db d hush")
    finally:
        file.close()
    assert [line["fields"]["command"] for line in lines(path)] == ["create-db"]
