"""Which changes to an application's folder are reported when a child process is replaced."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.logger import capturedLogs

from nuntwist.server.children.code_changes import imported_sources, report_changed_sources


@pytest.mark.parametrize(
    ("name", "new_text", "is_reported"),
    [
        ("app/shop/prices.py", "PRICE = 2", True),
        ("app/shop/prices.py", None, True),
        ("app/shop/prices.py", "PRICE = 1", False),
        ("app/.venv/site-packages/prices.py", "PRICE = 2", False),
        ("app2/prices.py", "PRICE = 2", False),
    ],
)
def test_only_changed_modules_of_the_application_are_reported(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
    new_text: str | None,
    is_reported: bool,
) -> None:
    file = tmp_path / name
    file.parent.mkdir(parents=True)
    file.write_text("PRICE = 1")
    monkeypatch.setitem(sys.modules, "prices", SimpleNamespace(__file__=str(file)))
    sources = imported_sources(str(tmp_path / "app"))
    file.unlink()
    if new_text is not None:
        file.write_text(new_text)
    with capturedLogs() as events:
        report_changed_sources(sources, "worker 1")
    assert [event["file"] for event in events] == ([str(file)] if is_reported else [])
