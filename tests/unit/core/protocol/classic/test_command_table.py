"""The command table is consistent with the operations, and with the help generated from it."""

import pytest

from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.protocol.calls.call import INVALID, DeclaredOperation, Needs
from nuntwist.core.protocol.classic.commands import (
    BY_WORD,
    TABLE,
    ArgumentKind,
    ClassicCommand,
    help_line,
)
from nuntwist.testing import MemoryNode

each_command = pytest.mark.parametrize("command", TABLE, ids=lambda command: command.word)


@pytest.fixture(scope="module")
def operations() -> dict[str, DeclaredOperation]:
    return MemoryNode().node.core.registry.operations


def test_every_row_has_an_operation_and_every_operation_a_row(
    operations: dict[str, DeclaredOperation],
) -> None:
    of_json = {"login", "query", "watch_json", "remove_matching", "transaction", "publish"}
    of_json |= {"link_frame"}
    of_json |= {"set_rules", "remove_rules", "get_rules", "check_access", "check_values"}
    of_json |= {"databases", "sessions", "disconnect", "refusals", "figures", "lifetime"}
    of_json |= {"get_json"}
    of_json |= {"call", "functions", "function_errors", "jobs", "retry_job", "discard_job"}
    of_json |= {"schedule_job", "cancel_job", "read_call", "watch_call", "upload", "file_url"}
    of_json |= {"cancel_upload", "renew"}
    unlisted = {INVALID, "write_secure", "end_owner", *of_json}
    assert set(operations) - unlisted == {command.operation for command in TABLE}


def test_no_command_word_or_alias_is_used_twice() -> None:
    words = [word for command in TABLE for word in (command.word, *command.aliases)]
    assert len(words) == len(set(words)) == len(BY_WORD)


@each_command
def test_optional_arguments_follow_required_ones_and_rest_comes_last(
    command: ClassicCommand,
) -> None:
    optional = [argument.default is not None for argument in command.arguments]
    assert optional == sorted(optional)
    assert all(argument.kind is not ArgumentKind.REST for argument in command.arguments[:-1])


@each_command
def test_a_command_with_a_required_argument_has_an_error_text(command: ClassicCommand) -> None:
    needs_one = any(argument.default is None for argument in command.arguments)
    assert (command.missing != "") == needs_one


@each_command
def test_a_command_that_needs_a_right_has_a_key_as_its_first_argument(
    command: ClassicCommand, operations: dict[str, DeclaredOperation]
) -> None:
    operation = operations[command.operation]
    if operation.right is not None:
        assert command.arguments[0].name == "KEY"
        assert operation.needs & Needs.DATABASE
    if command.kind:
        assert command.kind in KINDS
        assert operation.writes


@each_command
def test_the_help_of_a_command_is_one_line_with_its_aliases(command: ClassicCommand) -> None:
    line, client = help_line(command), MemoryNode().tcp()
    assert line.startswith(command.synopsis + ": ")
    assert "\n" not in line
    for word in (command.word, *command.aliases):
        assert word in line
        assert client.ask(f"help {word}") == f"help {line}\nok \n"


def test_help_prints_one_line_per_command() -> None:
    client = MemoryNode().tcp()
    assert client.ask("help").splitlines() == ["help ", *map(help_line, TABLE), "ok "]
    assert client.ask("help nope") == "error unknown command: nope \n"


def test_list_commands_lists_every_word() -> None:
    node = MemoryNode()
    response = node.admin().ask("list-commands")
    assert response.startswith("commands-list ,")
    assert response.endswith("\nok \n")
    listed = response.splitlines()[0].removeprefix("commands-list ,").split(",")
    assert listed == [word.decode() for word in BY_WORD]


@each_command
def test_a_command_is_refused_without_the_login_that_it_needs(command: ClassicCommand) -> None:
    """An unauthenticated connection gets the error that matches what the command requires."""
    arguments = ["1"] * len(command.arguments)
    node = MemoryNode()
    response = node.tcp().ask(" ".join([command.word, *arguments]))
    needs = node.core.registry.operations[command.operation].needs
    if needs & Needs.ADMIN and needs & Needs.DATABASE:
        assert response == "error To read security keys you must auth as an admin! \n"
    elif needs & Needs.ADMIN:
        assert response == "error Not auth \n"
    elif needs:
        assert response == "error no-db-selected\nerror error no-db-selected\n \n"
    else:
        assert "Not auth" not in response
        assert "no-db-selected" not in response
