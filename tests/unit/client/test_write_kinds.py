"""Both clients know the same kinds of write as the node."""

import json
import re
import shutil
import subprocess
from typing import get_args, get_type_hints
from unittest.mock import MagicMock, Mock

import pytest
from msgspec import Raw

from nuntwist.client.calls.options import Operation, operation_params_of
from nuntwist.client.errors import Invalid
from nuntwist.client.presence import EphemeralKeys
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import Body
from nuntwist.client.write_kinds import WRITE_KINDS, ClientWriteKind
from nuntwist.core.operations.writes.write_kinds import KINDS
from tests.support.documents import ROOT

PRINT_TABLE = """
import { WRITE_KINDS } from "./nuntwist/web/write_kinds.js";
const rows = [...WRITE_KINDS].map(([name, kind]) => {
  const flags = [kind.replaces, kind.isPatch, kind.accumulates, kind.showsValue];
  return [name, [kind.argument, ...flags.map(Boolean)]];
});
console.log(JSON.stringify(Object.fromEntries(rows)));
"""
NODE_TABLE = {
    name: [
        next((field for field in ("value", "by") if field not in kind.unused), None),
        kind.replaces,
        name == "merge",
        kind.accumulates,
        kind.shows_value,
    ]
    for name, kind in KINDS.items()
}
KIND = r"""["'](?:increment|merge)["']"""
COMPARISON = re.compile(
    rf"(?:[=!]=|\bcase|\bin [(\[{{][^)\]}}]*)\s*{KIND}"
    rf"|{KIND}(?:\s*[=!]=|[^\]\n]*\]\.includes)"
)


def test_the_python_client_has_each_kind() -> None:
    assert {name: list(kind) for name, kind in WRITE_KINDS.items()} == NODE_TABLE
    assert get_args(get_type_hints(Operation)["op"]) == tuple(KINDS)


@pytest.mark.skipif(shutil.which("node") is None, reason="there is no Node.js")
def test_the_javascript_client_has_each_kind() -> None:
    command = ["node", "--input-type=module", "-e", PRINT_TABLE]
    assert json.loads(subprocess.check_output(command, cwd=ROOT)) == NODE_TABLE


def test_a_kind_that_accumulates_shows_its_value() -> None:
    """Otherwise the JavaScript client cannot restore an ephemeral key that such a write changes."""
    assert all(kind.shows_value for kind in KINDS.values() if kind.accumulates)


def test_only_the_tables_tell_a_merge_or_an_increment_from_other_writes() -> None:
    sources = [*ROOT.glob("nuntwist/client/**/*.py"), *ROOT.glob("nuntwist/web/**/*.js")]
    comparisons = [
        f"{source.relative_to(ROOT)}: {comparison}"
        for source in sources
        for comparison in COMPARISON.findall(source.read_text())
    ]
    assert not comparisons


def test_a_new_kind_needs_only_its_row_in_the_python_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kind = ClientWriteKind("value", accumulates=True, shows_value=True)
    monkeypatch.setitem(WRITE_KINDS, "append", kind)
    params = {"key": "text", "value": Raw(b'"b"'), "ephemeral": True}
    append = PendingRequest("append", params, RequestKind.WRITE, Mock())
    assert not append.may_skip_pause
    requests = MagicMock()
    keys = EphemeralKeys(requests, lambda: 0.0)
    keys.record(append, Body(value=Raw(b'"ab"')))
    keys.reconnected()
    keys.renew()
    assert requests.ask.call_args.args[1]["value"] == Raw(b'"ab"')


@pytest.mark.parametrize("name", ["types/nuntwist.d.ts", "typed.ts"])
def test_the_javascript_types_have_each_kind(name: str) -> None:
    unions = re.findall(r"\bop\??: ([^;}]+)", (ROOT / "nuntwist/web" / name).read_text())
    assert set(re.findall(r"\w+", " ".join(unions))) == set(KINDS)


@pytest.mark.parametrize(("kind", "field"), [("set", "by"), ("remove", "value")])
def test_the_python_client_refuses_the_field_of_another_kind(kind: str, field: str) -> None:
    with pytest.raises(Invalid, match=f"takes no `{field}`"):
        operation_params_of({"op": kind, "key": "k", field: 1})
