"""``nun-db types``: writes the TypeScript types of an application's keys and functions.

``nuntwist/web/typed.ts`` applies these types to the calls of the JavaScript client.
"""

import json
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

import click

from nuntwist.app import App
from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.app.functions import load_functions
from nuntwist.cli.app.signatures import arguments_schema, result_schema
from nuntwist.cli.app.typescript import intersection, object_of, property_name, type_of, union
from nuntwist.cli.output import CliError, say
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.model.access.rules.definitions import KeyRule
from nuntwist.model.access.rules.parser import parse

_HEADER: Final = "// Written by `nun-db types` from the rules and the functions. Do not edit it."


@click.command("types")
@click.argument(
    "folder", default=".", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
def types(folder: Path) -> None:
    """Write schema.d.ts from the rules and the functions in FOLDER.

    With connect<Schema>(), TypeScript then checks keys, values, queries and calls. This command
    imports functions.py, and needs no node.
    """
    say(f"{write_types(folder)} is up to date.")


def write_types(folder: Path) -> Path:
    """Write ``schema.d.ts`` into the folder of an application, and return its path.

    :raise NodeError: if the rules or the functions are invalid, if the file cannot be written,
        or if it exists and was written by something else.
    """
    text = declarations(checked_rules(folder), load_functions(folder))
    path = folder / "schema.d.ts"
    try:
        old = path.read_text("utf-8", errors="replace") if path.exists() else ""
        if old and "nun-db types" not in old:
            raise CliError(f"{path} was not written by nun-db types; rename or remove it")
        # Writing the same text again would make editors and bundlers reload.
        if text != old:
            path.write_text(text, "utf-8")
    except OSError as error:
        raise CliError(f"{path} cannot be written: {error.strerror}") from None
    return path


def declarations(rules: str, app: App | None) -> str:
    """Return the text of ``schema.d.ts``.

    :param rules: the text of the rules.
    :param app: the functions, if there are any.
    :raise CommandError: if the rules are invalid.
    """
    parsed = parse(rules, allow_loopholes=True)
    # Read the JSON Schemas from the TOML text, because the parsed rules keep only compiled schemas.
    tables = tomllib.loads(rules).get("keys", {})
    keys = {
        rule.template.text: _of_key(rule, tables[rule.template.text].get("schema"))
        for rule in parsed.keys
    }
    members = {"keys": keys, "functions": _signatures(app.transactions if app else {})}
    if app and app.queries:
        members["queries"] = _signatures(app.queries)
    return f"{_HEADER}\n\nexport interface Schema {_block(members)}\n"


def _signatures(functions: Mapping[str, Function]) -> dict[str, dict[str, str]]:
    return {
        name: {
            "args": type_of(arguments_schema(function.arguments)),
            "returns": type_of(result_schema(function.result.hint)),
        }
        for name, function in functions.items()
    }


def _of_key(rule: KeyRule, schema: dict[str, Any] | None) -> dict[str, str]:
    if rule.node_fields:
        schema = {**(schema or {}), "type": "object"}
    written = type_of(schema)
    types = {rule.owner: "string | null"}
    if rule.file is not None:
        types["file"] = "{ id: string; size: number; type: string; name: string } | null"
    node_fields = [_at_path(path, types.get(path, "number")) for path in rule.node_fields]
    return {
        "input": written,
        "value": intersection([written, *node_fields]),
        "order_by": union(map(json.dumps, _dotted(rule.order_by))),
        "where": union(json.dumps(_dotted(paths)) for paths in sorted(rule.where)),
    }


def _dotted(paths: Iterable[tuple[str, ...]]) -> list[str]:
    return [".".join(path) or "." for path in sorted(paths)]


def _at_path(path: str, text: str) -> str:
    """Return the type of an object that has the type ``text`` at a dotted path."""
    for name in reversed(path.split(".")):
        text = object_of([f"{property_name(name)}: {text}"])
    return text


def _block(members: Mapping[str, Any], indent: str = "") -> str:
    """Return an object type with a line for each member, which is a type or another mapping."""
    inner = indent + "  "
    lines = []
    for name, member in members.items():
        text = member if isinstance(member, str) else _block(member, inner)
        lines.append(f"{inner}{property_name(name)}: {text};\n")
    return f"{{\n{''.join(lines)}{indent}}}"
