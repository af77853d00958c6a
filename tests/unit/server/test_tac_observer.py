"""The log observer that a .tac file sets: it is kept, and gets no secrets."""

import io
import logging
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.application.service import Application
from twisted.logger import (
    ILogObserver,
    Logger,
    LogPublisher,
    STDLibLogObserver,
    jsonFileLogObserver,
    textFileLogObserver,
)
from twisted.python import log as legacy

from nuntwist.config import NodeConfig
from nuntwist.server import tac_observer
from nuntwist.server.logger import make_observer
from nuntwist.server.python_logging import ServerLogHandler
from nuntwist.server.tac_observer import TacObserver


class Tac:
    """An application, with private replacements for Twisted's publisher and the root logger."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.application = Application("test")
        self.node_lines: list[str] = []
        self.file = io.StringIO()
        self.publisher = LogPublisher()
        self.twisted = Logger("shop", observer=self.publisher)
        self.python = logging.Logger("shop")
        self._observers: list[TacObserver] = []
        monkeypatch.setattr(tac_observer, "globalLogPublisher", self.publisher)
        monkeypatch.setattr(tac_observer, "logging", Mock(getLogger=lambda: self.python))
        monkeypatch.setattr(tac_observer, "capture_python_logging", self._capture)

    def _capture(self, observer: ILogObserver) -> None:
        self.python.addHandler(ServerLogHandler(observer))

    def add_node(self) -> None:
        default = make_observer(NodeConfig(), lambda text, _: self.node_lines.append(text))
        self._observers.append(TacObserver.install(self.application, default))

    def set_observer(self, observer: Any) -> None:
        self.application.setComponent(ILogObserver, observer)

    def set_text(self) -> None:
        self.set_observer(textFileLogObserver(self.file))

    def set_legacy(self) -> None:
        self.application.setComponent(legacy.ILogObserver, legacy.FileLogObserver(self.file).emit)

    def start(self) -> None:
        self.publisher.addObserver(self.application.getComponent(ILogObserver))
        for observer in self._observers:
            observer.start()


@pytest.fixture
def tac(monkeypatch: pytest.MonkeyPatch) -> Tac:
    return Tac(monkeypatch)


@pytest.mark.parametrize("kind", ["set_text", "set_legacy"])
@pytest.mark.parametrize(("before", "after"), [(0, 1), (1, 0), (0, 2), (2, 0)])
def test_the_observer_of_the_file_gets_each_line_once_and_no_secret(
    tac: Tac, kind: str, before: int, after: int
) -> None:
    for step in ["add_node"] * before + [kind] + ["add_node"] * after:
        getattr(tac, step)()
    tac.start()
    tac.twisted.info("paid with {token}", token="hush")
    tac.python.info("sent %d", 3)
    first, second = tac.file.getvalue().splitlines()
    assert first.endswith("paid with <hidden>")
    assert second.endswith("sent 3")
    assert tac.node_lines == []


def test_without_such_an_observer_two_nodes_write_each_line_once(tac: Tac) -> None:
    tac.add_node()
    tac.add_node()
    tac.start()
    tac.twisted.info("one")
    tac.python.info("two")
    assert [line.split()[-1] for line in tac.node_lines] == ["one", "two"]


def test_an_observer_may_wrap_that_of_the_node(tac: Tac) -> None:
    tac.add_node()
    of_node = tac.application.getComponent(ILogObserver)
    tac.set_observer(LogPublisher(of_node, textFileLogObserver(tac.file)))
    tac.start()
    tac.python.info("one")
    assert len(tac.node_lines) == len(tac.file.getvalue().splitlines()) == 1


def test_an_observer_that_writes_all_fields_gets_no_secret(tac: Tac) -> None:
    tac.set_observer(jsonFileLogObserver(tac.file))
    tac.add_node()
    tac.start()
    tac.twisted.info("paid", password="hush")
    legacy.LogPublisher(tac.publisher, tac.publisher).msg(format="paid %(token)s", token="hush")
    tac.python.info("paid", extra={"token": "hush", "order": "A7"})
    assert "hush" not in tac.file.getvalue()
    assert "A7" in tac.file.getvalue()


def test_the_traceback_of_a_child_process_is_written(tac: Tac) -> None:
    tac.set_legacy()
    tac.add_node()
    tac.start()
    tac.twisted.error("the job failed", log_traceback="KeyError: '{id}'\n")
    assert tac.file.getvalue().endswith("the job failed\n\tKeyError: '{id}'\n")


@pytest.mark.parametrize("is_configured", [True, False])
def test_an_observer_that_writes_to_logging_causes_no_loop(tac: Tac, is_configured: bool) -> None:
    bridge = STDLibLogObserver()
    bridge.logger = tac.python
    tac.set_observer(bridge)
    tac.add_node()
    handler = logging.StreamHandler(tac.file)
    if is_configured:
        tac.python.addHandler(handler)
    tac.start()
    tac.python.addHandler(handler)
    tac.python.info("one")
    assert tac.file.getvalue() == "one\n" * (1 if is_configured else 2)
