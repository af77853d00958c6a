"""A prompt that gets no answer ends its command with one sentence."""

from unittest import mock

import pytest

from nuntwist.cli.accounts.password import _read_password
from nuntwist.cli.output import CliError
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["run"]


@pytest.fixture
def net() -> Network:
    return Network()


@pytest.mark.parametrize("stdin", [None, mock.Mock(isatty=lambda: False)])
@pytest.mark.parametrize("command", ["files adopt", "drop-db -d d", "link rm -d d all"])
def test_a_confirmation_without_a_terminal_names_the_option(
    run: Run, command: str, stdin: object
) -> None:
    with mock.patch("sys.stdin", stdin):
        is_refused(run(*command.split()), "needs --yes")


@pytest.mark.parametrize("answer", ["n\n", "", UnicodeDecodeError("utf-8", b"\xff", 0, 1, "")])
def test_only_yes_adopts_the_files(run: Run, net: Network, answer: object) -> None:
    with mock.patch("sys.stdin", mock.Mock(readline=mock.Mock(side_effect=[answer]))):
        assert run("files", "adopt")[2].endswith("Go on? [y/N] Nothing was removed.\n")
    assert not net.bodies


@pytest.mark.parametrize("ending", [EOFError, KeyboardInterrupt])
def test_the_prompt_for_a_password_can_be_left(ending: type[BaseException]) -> None:
    with (
        mock.patch("sys.stdin"),
        mock.patch("getpass.getpass", side_effect=ending),
        pytest.raises(CliError, match="was not set"),
    ):
        _read_password()
