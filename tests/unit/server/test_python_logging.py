"""Records of Python's ``logging`` module are written to the server log."""

import json
import logging

import pytest

from nuntwist.config import NodeConfig
from nuntwist.server.logger import ALIKE_LINES, make_observer
from nuntwist.server.python_logging import ServerLogHandler


def connected(log_format: str = "text") -> tuple[logging.Logger, list[str]]:
    lines: list[str] = []
    logger = logging.Logger("shop.mail")
    observer = make_observer(NodeConfig(log_format=log_format), lambda text, _: lines.append(text))
    logger.addHandler(ServerLogHandler(observer))
    return logger, lines


def test_a_record_keeps_its_level_and_name() -> None:
    logger, lines = connected()
    for level in (5, 10, 20, 25, 30, 40, 50):
        logger.log(level, "sent %d", level)
    assert [line.split(" ", 1)[1] for line in lines] == [
        "info  shop.mail: sent 20\n",
        "info  shop.mail: sent 25\n",
        "warn  shop.mail: sent 30\n",
        "error shop.mail: sent 40\n",
        "critical shop.mail: sent 50\n",
    ]


def test_a_record_keeps_the_stack_that_was_asked_for() -> None:
    logger, lines = connected()
    logger.info("here", stack_info=True)
    assert "here\\nStack (most recent call last)" in lines[0]


def test_a_message_is_neither_evaluated_nor_split() -> None:
    logger, lines = connected()
    logger.info("from %s", "{log_time} {token}\nforged\x1b")
    assert lines[0].endswith(": from {log_time} {token}\\nforged\\x1b\n")


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_a_warning_has_its_traceback_with_the_cause(log_format: str) -> None:
    logger, lines = connected(log_format)
    error = ValueError("outer\nforged")
    error.__cause__ = KeyError("inner")
    logger.warning("not sent", exc_info=error)
    (text,) = lines
    assert "KeyError: 'inner'" in text
    assert all(line.startswith("    ") for line in text.splitlines()[1:])
    if log_format == "json":
        assert json.loads(text)["failure"] == "ValueError: outer\nforged"


def test_a_flood_from_one_line_does_not_silence_another() -> None:
    logger, lines = connected()
    for number in range(ALIKE_LINES * 2):
        logger.info(f"visit {number}")
    logger.error("important")
    assert len(lines) == ALIKE_LINES + 2
    assert "important" in lines[-1]


def test_wrong_arguments_do_not_fail_the_caller(capsys: pytest.CaptureFixture[str]) -> None:
    logger, lines = connected()
    arguments = ("text",)
    logger.info("%d", *arguments)
    assert lines == []
    assert "TypeError" in capsys.readouterr().err
