"""Both clients know the same kinds of write as the node."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from typing import get_args, get_type_hints

import pytest

from nuntwist.client.calls.options import Operation, operation_params_of
from nuntwist.client.errors import Invalid
from nuntwist.client.write_kinds import WRITE_KINDS
from nuntwist.operations.writes.write_kinds import KINDS
from tests.support.documents import ROOT

PRINT_TABLE = """
import { WRITE_KINDS } from "./nuntwist/web/write_kinds.js";
const rows = [...WRITE_KINDS].map(([name, kind]) => [name, [kind.argument, kind.replaces]]);
console.log(JSON.stringify(Object.fromEntries(rows)));
"""
NODE_TABLE = {
    name: [
        next((field for field in ("value", "by") if field not in kind.unused), None),
        kind.replaces,
    ]
    for name, kind in KINDS.items()
}


def test_the_python_client_has_each_kind() -> None:
    assert {name: list(kind) for name, kind in WRITE_KINDS.items()} == NODE_TABLE
    assert get_args(get_type_hints(Operation)["op"]) == tuple(KINDS)


@pytest.mark.skipif(shutil.which("node") is None, reason="there is no Node.js")
def test_the_javascript_client_has_each_kind() -> None:
    command = ["node", "--input-type=module", "-e", PRINT_TABLE]
    assert json.loads(subprocess.check_output(command, cwd=ROOT)) == NODE_TABLE


@pytest.mark.parametrize("name", ["types/nuntwist.d.ts", "typed.ts"])
def test_the_javascript_types_have_each_kind(name: str) -> None:
    unions = re.findall(r"\bop\??: ([^;}]+)", (ROOT / "nuntwist/web" / name).read_text())
    assert set(re.findall(r"\w+", " ".join(unions))) == set(KINDS)


@pytest.mark.parametrize(("kind", "field"), [("set", "by"), ("remove", "value")])
def test_the_python_client_refuses_the_field_of_another_kind(kind: str, field: str) -> None:
    with pytest.raises(Invalid, match=f"takes no `{field}`"):
        operation_params_of({"op": kind, "key": "k", field: 1})
