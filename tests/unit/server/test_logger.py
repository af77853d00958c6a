"""The server log: formats, escaping, hidden secrets, floods, and blocked or failing outputs."""

import contextlib
import dataclasses
import errno
import io
import json
import os
import threading
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import Logger, LogLevel, LogPublisher
from twisted.python.failure import Failure
from twisted.python.log import LogPublisher as LegacyPublisher

from nuntwist.config import NodeConfig
from nuntwist.server.logger import (
    ALIKE_LINES,
    ALIKE_SECONDS,
    QUEUED_LINES,
    LineWriter,
    clean,
    make_observer,
    render_json,
    render_text,
    write_unbuffered,
)

AT = 1795442400.1234


def event(message: str, **fields: Any) -> dict[str, Any]:
    return {
        "log_time": AT,
        "log_level": LogLevel.info,
        "log_namespace": "nuntwist.net.tcp",
        "log_format": message,
        **fields,
    }


def failure(text: str) -> Failure:
    try:
        raise ValueError(text)
    except ValueError:
        return Failure()


def written(config: NodeConfig, namespace: str = "nuntwist.x") -> list[str]:
    """Log one event at each level, and return the lines that are written."""
    stream = io.StringIO()
    log = Logger(namespace, observer=make_observer(config, lambda text, _: stream.write(text)))
    for level in ("debug", "info", "warn", "error", "critical"):
        getattr(log, level)("said {n}", n=level)
    return stream.getvalue().splitlines()


def test_a_text_line_has_the_time_the_level_the_logger_and_the_message() -> None:
    assert (
        render_text(event("listening on {where}", where="127.0.0.1:3014"))
        == "2026-11-23T14:00:00.123Z info  nuntwist.net.tcp: listening on 127.0.0.1:3014\n"
    )


def test_a_json_line_has_the_time_the_level_the_logger_the_message_and_the_fields() -> None:
    line = render_json(event("took {n} of {what}", n=3, what="it", extra=b"\xff", thing=object()))
    assert line.endswith("}\n")
    assert json.loads(line) == {
        "time": "2026-11-23T14:00:00.123Z",
        "level": "info",
        "logger": "nuntwist.net.tcp",
        "message": "took 3 of it",
        "fields": {"n": 3, "what": "it", "extra": "\ufffd"},
    }


def test_a_json_line_is_valid_json_even_with_infinity_or_none_in_a_field() -> None:
    record = json.loads(
        render_json(event("x", inf=float("inf"), none=None)),
        parse_constant=lambda name: pytest.fail(name),
    )
    assert record["fields"] == {"inf": "inf", "none": None}


def test_an_event_without_a_message_is_not_written() -> None:
    assert render_text(event("")) == render_json(event("")) == ""


@pytest.mark.parametrize(
    ("level", "first"),
    [("debug", 0), ("info", 1), ("warn", 2), ("error", 3), ("critical", 4)],
)
def test_events_below_the_configured_level_are_dropped(level: str, first: int) -> None:
    lines = written(NodeConfig(log_level=level))
    names = ["debug", "info", "warn", "error", "critical"][first:]
    assert [line.rsplit(" ", 1)[1] for line in lines] == names


def test_errors_from_stderr_are_written_even_at_the_level_critical() -> None:
    lines = written(NodeConfig(log_level="critical"), namespace="stderr")
    assert len(lines) == 2


def test_json_format_is_json_for_every_level() -> None:
    lines = written(NodeConfig(log_level="debug", log_format="json"))
    assert [json.loads(line)["level"] for line in lines] == [
        "debug",
        "info",
        "warn",
        "error",
        "critical",
    ]


def test_a_client_cannot_forge_a_log_line() -> None:
    text = "x\n2026-11-23T14:00:00.000Z info  a: b\r\x1b[2J\u2028\u202e\x85\x00"
    line = render_text(event("key {key}", key=text, log_namespace="a\nb"))
    assert line.count("\n") == 1
    assert line == (
        "2026-11-23T14:00:00.123Z info  a\\nb: key x\\n2026-11-23T14:00:00.000Z info  a: b"
        "\\r\\x1b[2J\\u2028\\u202e\\x85\\x00\n"
    )
    assert len(render_json(event("key {key}", key=text)).splitlines()) == 1


@given(st.text(alphabet=st.characters()))
def test_cleaned_text_is_one_line_and_can_be_encoded(text: str) -> None:
    assert len(clean(text + "x").splitlines()) == 1
    clean(text).encode()
    if text.isprintable():
        assert clean(text) == text


@pytest.mark.parametrize(
    "name", ["password", "pwd", "token", "db_token", "secret", "S3_SECRET_KEY"]
)
def test_secret_fields_never_show(name: str) -> None:
    e = event(f"got {{{name}}} and {{{name}!r:>10}} {{{{}}}} {{other}}", other=1, **{name: "hush"})
    assert render_text(e).endswith(": got <hidden> and <hidden> {} 1\n")
    record = json.loads(render_json(e))
    assert record["message"] == "got <hidden> and <hidden> {} 1"
    assert record["fields"] == {name: "<hidden>", "other": 1}


def test_secrets_behind_attributes_and_keys_never_show() -> None:
    config = dataclasses.replace(NodeConfig(), password="hush")
    fields = {"a": {"token": "hush"}}
    e = event("{config.password} {config} {fields[a][token]}", config=config, fields=fields)
    assert "hush" not in render_text(e) + render_json(e)


def test_a_failure_shows_its_traceback_indented() -> None:
    text = render_text(event("it broke", log_failure=failure("a\nb\x1b"), log_level=LogLevel.error))
    first, *rest = text.splitlines()
    assert first == "2026-11-23T14:00:00.123Z error nuntwist.net.tcp: it broke"
    assert rest
    assert all(line.startswith("    ") for line in rest)
    assert "\x1b" not in text
    record = json.loads(render_json(event("x", log_failure=failure("a"), log_level=LogLevel.error)))
    assert record["failure"] == "ValueError: a"
    assert "Traceback" in record["traceback"]


def test_a_failure_below_the_level_error_is_one_line_without_a_traceback() -> None:
    text = render_text(event("closed", log_failure=failure("a\nb")))
    assert text.endswith("nuntwist.net.tcp: closed (ValueError: a\\nb)\n")
    assert text.count("\n") == 1
    assert "traceback" not in json.loads(render_json(event("closed", log_failure=failure("a"))))


def test_a_failure_without_a_message_shows_its_exception_instead() -> None:
    text = render_text(event("", log_failure=failure("a"), log_level=LogLevel.critical))
    assert text.startswith("2026-11-23T14:00:00.123Z critical nuntwist.net.tcp: ValueError: a\n")


def test_a_broken_format_string_gives_one_line_without_secrets() -> None:
    for message in ("{", "{nothing}", "{0}"):
        text = render_text(event(message, password="hush"))
        assert text.count("\n") == 1
        assert "hush" not in text


def test_events_from_the_legacy_logging_of_twisted_are_rendered_too() -> None:
    stream = io.StringIO()
    publisher = LogPublisher(
        make_observer(NodeConfig(log_level="debug"), lambda text, _: stream.write(text))
    )
    legacy = LegacyPublisher(observerPublisher=publisher, publishPublisher=publisher)
    legacy.msg("an older\nmessage")
    legacy.msg(failure=failure("a"), why="it broke", isError=1)
    first, second, *rest = stream.getvalue().splitlines()
    assert first.endswith(" info  log_legacy: an older\\nmessage")
    assert " critical log_legacy: it broke" in second
    assert [line for line in rest if "Traceback" in line] == [rest[0]]
    assert rest[-1].endswith("ValueError: a")


def test_a_flood_of_one_kind_of_line_is_counted_and_left_out() -> None:
    lines: list[str] = []
    observer: Any = make_observer(NodeConfig(), lambda text, _: lines.append(text))
    for number in range(10_000):
        observer(event("wrong credentials from {peer}", peer=number))
    observer(event("another line"))
    observer(event("wrong credentials from {peer}", peer="late", log_time=AT + ALIKE_SECONDS))
    warning, other, count, late = lines[ALIKE_LINES:]
    assert 'further lines like "wrong credentials from {peer}" are left out' in warning
    assert f'left out {10_000 - ALIKE_LINES} lines like "wrong credentials' in count
    assert ("another line" in other, "from late" in late) == (True, True)


def shown(level: str, **event_fields: Any) -> str:
    stream = io.StringIO()
    observer: Any = make_observer(NodeConfig(log_level=level), lambda text, _: stream.write(text))
    observer(event("it happened", **event_fields))
    return stream.getvalue()


def test_the_messages_of_twisted_about_ports_appear_only_at_the_level_debug() -> None:
    text = "TcpFactory starting on 3014"
    fields = {"log_namespace": "log_legacy", "log_text": text, "log_format": "{log_text}"}
    assert shown("info", **fields) == ""
    assert text in shown("debug", **fields)


def test_outgoing_http_connections_appear_only_at_the_level_debug() -> None:
    namespace = "twisted.web.client._HTTP11ClientFactory"
    assert shown("info", log_namespace=namespace) == ""
    assert shown("debug", log_namespace=namespace) != ""


def test_the_warnings_of_autobahn_about_clients_appear_only_at_the_level_debug() -> None:
    fields = {"log_namespace": "autobahn.twisted.websocket.Protocol", "log_level": LogLevel.warn}
    assert shown("info", **fields) == ""
    assert shown("debug", **fields) != ""
    assert shown("info", **{**fields, "log_level": LogLevel.critical}) != ""


@pytest.mark.parametrize(
    ("name", "short"),
    [
        ("nuntwist.server.service.NodeService", "nuntwist.server.service"),
        ("twisted.scripts._twistd_unix.UnixAppLogger", "twisted.scripts"),
        ("log_legacy", "log_legacy"),
        ("Odd", "Odd"),
    ],
)
def test_the_logger_name_is_shortened_to_its_module(name: str, short: str) -> None:
    assert f" info  {short}: x\n" in render_text(event("x", log_namespace=name))


# -- outputs that block or fail --


class Output:
    """An output that collects the lines, or raises ``error`` if that is set."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.error: Exception | None = None
        self.writer = LineWriter(self.put, lambda gap: f"-{gap['count']}")

    def put(self, line: str) -> None:
        if self.error is not None:
            raise self.error
        self.lines.append(line)


def test_queued_lines_and_calls_run_in_their_order() -> None:
    output = Output()
    output.writer.write("a")
    output.writer.call(lambda: output.lines.append("rotated"))
    output.writer.write("b")
    assert output.lines == []
    assert output.writer.close()
    assert output.lines == ["a", "rotated", "b"]


def test_lines_that_overflow_the_queue_are_replaced_by_their_count() -> None:
    output = Output()
    for number in range(QUEUED_LINES + 3):
        output.writer.write(str(number))
    assert output.writer.lost == 3
    output.writer.close()
    output.writer.write("later")
    output.writer.close()
    assert output.lines == [*map(str, range(QUEUED_LINES)), "-3", "later"]


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), ValueError("full")])
def test_lines_that_fail_to_be_written_are_replaced_by_their_count(error: Exception) -> None:
    output = Output()
    output.writer.write("a")
    output.writer.close()
    output.error = error
    output.writer.write("b")
    output.writer.write("c")
    output.writer.close()
    assert (output.writer.lost, output.writer.reason) == (2, "full")
    output.error = None
    output.writer.write("d")
    output.writer.close()
    assert output.lines == ["a", "-2", "d"]


def test_a_write_to_a_full_non_blocking_pipe_waits_for_room() -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writing, b"x" * 4096)
    threading.Timer(0.01, os.read, (reading, 1 << 20)).start()
    write_unbuffered(writing, "line\n")
    assert os.read(reading, 100) == b"line\n"
    os.close(reading)
    os.close(writing)
