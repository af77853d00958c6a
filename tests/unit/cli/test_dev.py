"""``nun-db dev`` stops at a signal, wherever that arrives."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.cli import main
from nuntwist.cli.app import dev


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_stops_it_even_if_a_finalizer_swallows_the_exception(
    number: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    handlers: dict[int, Any] = {}

    def swallow_signal() -> None:
        with suppress(KeyboardInterrupt):
            handlers[number](number, None)

    server = Mock(report=Mock(side_effect=swallow_signal))
    monkeypatch.setattr(signal, "signal", handlers.__setitem__)
    monkeypatch.setattr(dev, "checked_rules", Mock())
    monkeypatch.setattr(dev, "_DevServer", Mock(return_value=server))
    monkeypatch.setattr("watchfiles.watch", Mock(return_value=(() for _ in range(5))))
    assert main(["dev", str(tmp_path)]) == 0
    assert (server.report.call_count, server.close.call_count) == (1, 1)
