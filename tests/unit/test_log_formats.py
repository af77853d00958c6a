"""Each field in the format of a log event has a value, even if no test logs that event."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from string import Formatter

import pytest
from twisted.logger import Logger

from tests.support.documents import ROOT
from tests.support.log_formats import FORMAT_FAILURES
from tests.support.processes.launcher import Launcher

FORMAT_POSITIONS = dict.fromkeys(("debug", "info", "warn", "error", "critical", "failure"), 0)
FORMAT_POSITIONS["emit"] = 1


def mistakes(source: str) -> Iterator[str]:
    """Yield what is wrong with the calls of loggers in a module."""
    for call in ast.walk(ast.parse(source)):
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Attribute):
            continue
        position = FORMAT_POSITIONS.get(call.func.attr, len(call.args))
        if position >= len(call.args) or "log" not in ast.unparse(call.func.value).lower():
            continue
        given = {keyword.arg for keyword in call.keywords}
        if "warning" in given:
            yield f"{call.lineno}: trial takes an event with this field for a Python warning"
        for part in ast.walk(call.args[position]):
            if isinstance(part, ast.JoinedStr):
                yield f"{call.lineno}: an f-string may put braces into the format"
            elif isinstance(part, ast.Constant) and None not in given:
                for name in sorted(fields_of(str(part.value)) - given):
                    yield f"{call.lineno}: {name} has no value"


def fields_of(text: str) -> set[str]:
    fields = (field for _, field, _, _ in Formatter().parse(text) if field is not None)
    return {re.split(r"[.\[(]", field)[0] for field in fields}


def test_each_literal_format_fits_its_arguments() -> None:
    found = [
        f"{path}:{mistake}"
        for path in (ROOT / "nuntwist").rglob("*.py")
        for mistake in mistakes(path.read_text())
    ]
    assert found == []


@pytest.mark.parametrize(
    "call", ['info("{a}", b=1)', 'emit(level, "{a.b}")', 'warn(f"{a}")', 'error("{a}" + b)']
)
def test_a_wrong_format_is_found_in_the_source(call: str) -> None:
    assert list(mistakes(f"_logger.{call}"))


def test_an_event_of_this_process_is_found() -> None:
    Logger().debug("{missing}")
    assert len(FORMAT_FAILURES.take()) == 1


def test_an_event_of_a_child_process_is_found_once(tmp_path: Path) -> None:
    with Launcher(tmp_path).new_log() as log:
        log.write(b"info  nuntwist: Unable to format event {}: 'missing'\n")
    assert len(FORMAT_FAILURES.take()) == 1
    assert FORMAT_FAILURES.take() == []
