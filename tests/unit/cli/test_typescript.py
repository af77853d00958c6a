"""``nun-db types``, and its translation of JSON Schema."""

import os
from pathlib import Path
from typing import Any

import pytest

from nuntwist.cli import main
from nuntwist.cli.app.typescript import type_of

TEXT = {"type": "string"}
NAMED = {"type": "object", "properties": {"a-b": TEXT}}
TREE = {"$ref": "#/$defs/tree"}


@pytest.mark.parametrize(
    ("schema", "expected"),
    [
        ({"not": TEXT}, "unknown"),
        ({"type": ["integer", "number", "null"]}, "number | null"),
        ({"type": "object"}, "{ [name: string]: unknown }"),
        ({"type": "object", "required": ["a"]}, "{ a: unknown; [name: string]: unknown }"),
        (
            {"type": "object", "patternProperties": {"a": TEXT}, "additionalProperties": False},
            "{ [name: string]: string }",
        ),
        (NAMED, '{ "a-b"?: string }'),
        ({**NAMED, "additionalProperties": True}, '{ "a-b"?: string; [name: string]: unknown }'),
        ({"type": "object", "oneOf": [NAMED, TEXT]}, '({ "a-b"?: string } | string) & object'),
        ({"type": "array", "prefixItems": [TEXT], "minItems": 1, "items": False}, "[string]"),
        ({"type": "array", "prefixItems": [TEXT]}, "[(string)?, ...Array<unknown>]"),
        ({**TREE, "$defs": {"tree": {"type": "array", "items": TREE}}}, "Array<Array<unknown>>"),
    ],
)
def test_a_schema_is_translated(schema: dict[str, Any], expected: str) -> None:
    assert type_of(schema) == expected


def test_the_file_is_written_only_if_it_differs(tmp_path: Path) -> None:
    path = tmp_path / "schema.d.ts"
    for key in ("first", "second"):
        (tmp_path / "rules.toml").write_text(f'keys.{key}.read = "anyone"')
        assert main(["types", str(tmp_path)]) == 0
        assert key in path.read_text()
    os.utime(path, (0, 0))
    assert main(["types", str(tmp_path)]) == 0
    assert path.stat().st_mtime == 0


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("rules.toml", b"[keys"),
        ("rules.toml", b"\xff"),
        ("functions.py", b"def ("),
        ("schema.d.ts", b"export type Mine = 1;"),
    ],
)
def test_a_bad_file_is_named_and_nothing_is_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str, content: bytes
) -> None:
    (tmp_path / "rules.toml").write_text('keys.first.read = "anyone"')
    (tmp_path / "schema.d.ts").touch()
    (tmp_path / name).write_bytes(content)
    assert main(["types", str(tmp_path)]) == 1
    assert name in capsys.readouterr().err
    assert "first" not in (tmp_path / "schema.d.ts").read_text()
