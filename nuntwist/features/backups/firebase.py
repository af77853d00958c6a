"""Converts an export of Firebase's Realtime Database into entries.

An export is one JSON tree. A path in it becomes a key if it matches a template, and the subtree at
that path becomes the value. If templates of different lengths match along one path, the longer ones
take their subtrees, and the key of the shorter one gets the rest.

Only the levels that the templates reach are decoded. Values are copied as JSON text, so numbers
keep their digits. Whatever cannot become a key is recorded in :class:`SkippedPaths`.
"""

import gzip
import re
import zlib
from codecs import BOM_UTF8, iterdecode
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import IO, Any, Final

from msgspec import DecodeError, Raw, json

from nuntwist.base.limits import Limits
from nuntwist.base.log_entry import LogEntry
from nuntwist.base.text import NotText
from nuntwist.core.operations.writes.foreign_entries import WrongEntry, printable
from nuntwist.errors import CommandError, NodeError
from nuntwist.features.backups.validation import entry
from nuntwist.model.access.rules.definitions import KeyRule, Rules
from nuntwist.model.access.rules.templates import MAX_SEGMENT, Template
from nuntwist.model.access.rules.value_checks import failure_of
from nuntwist.model.access.tokens.user_ids import escaped
from nuntwist.model.json_errors import TOO_DEEP, mark_halves, marked_cause, unmarked
from nuntwist.model.json_values import parsed, raw_fields, to_text, writable_key_of

MAX_EXPORT: Final = 4 << 30
"""The maximum size of an export after decompression, in bytes. It is held in memory."""
MAX_GROUPS: Final = 50
"""The maximum number of groups of skipped paths that the import report lists. Further paths are
only counted."""
MAX_KEY: Final = Limits().key
MAX_PROPOSED: Final = 50
"""The maximum number of key templates (such as ``users/{id}``) that are proposed for an export."""
_MAX_VARIABLES: Final = 4
_SAMPLE: Final = 100
"""How many subtrees are sampled at each depth of the export to propose key templates."""
_ID: Final = re.compile(r"^[-0-9]|[0-9]$|[0-9].*[0-9]|^[A-Za-z0-9]{28}$")
"""Matches names that look generated, such as push ids, numbers and the ids of Firebase's users."""
_MAX_SHOWN: Final = 300
_CHUNK: Final = 1 << 20
_GZIP: Final = b"\x1f\x8b"
_PRIORITY = ".priority"
_VALUE = ".value"
_MAY_HAVE_METADATA: Final = re.compile(rb'"(?:\.[pv\\]|\\u002[eE])')
_OBJECT, _ARRAY, _NULL = b"{[n"
_items: Final = json.Decoder(list[Raw]).decode

_Path = tuple[str, ...]
_Walk = Generator[LogEntry, None, Raw | None]
"""A generator that yields the entries of a subtree. It returns the unconverted rest of the subtree,
which becomes part of the value of an ancestor's key."""


class WrongExport(NodeError):
    """A file is not a Firebase export; the text is the reason."""


def read_export(file: IO[bytes], name: str = "The export") -> Raw:
    """Read an export, which may be compressed with gzip, and check its syntax.

    Halves of surrogate pairs become marks (:mod:`nuntwist.model.json_errors`), so that only the
    paths that have them are skipped.

    :param file: it must be seekable.
    :param name: the name of the file, for errors.
    :raise WrongExport: if it is damaged, too long, or not JSON.
    :raise NotText: if it is not UTF-8.
    """
    try:
        text = _content(file)
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise WrongExport(f"its compression is damaged ({error})") from None
    # msgspec does not check the encoding of the strings that it skips.
    _check_encoding(text, name)
    mark_halves(text)
    if text.startswith(BOM_UTF8):
        # Overwrite the byte order mark with spaces, so that an error has the right offset.
        text[: len(BOM_UTF8)] = b" " * len(BOM_UTF8)
    try:
        return json.decode(text, type=Raw)
    except DecodeError as error:
        raise WrongExport(f"it is not one JSON value ({error})") from None
    except RecursionError:
        raise WrongExport(TOO_DEEP) from None


def _check_encoding(text: bytearray, name: str) -> None:
    """Raise NotText unless an export is UTF-8 without a NUL. It is too large to decode at once."""
    chunks = (bytes(text[start : start + _CHUNK]) for start in range(0, len(text), _CHUNK))
    line = 1
    try:
        for decoded in iterdecode(chunks, "utf-8"):
            before, nul, _ = decoded.partition("\0")
            line += before.count("\n")
            if nul:
                raise NotText.at(name, line)
    except UnicodeDecodeError as error:
        raise NotText.at(name, line + error.object.count(b"\n", 0, error.start)) from None


def _content(file: IO[bytes]) -> bytearray:
    """Return the decompressed bytes of an export. Its size is checked before it takes memory."""
    is_compressed = file.read(len(_GZIP)) == _GZIP
    file.seek(0)
    source = gzip.GzipFile(fileobj=file, mode="rb") if is_compressed else file
    source.seek(MAX_EXPORT)
    if source.read(1):
        raise WrongExport(f"it has over {MAX_EXPORT} bytes")
    source.seek(0)
    content = bytearray()
    while chunk := source.read(_CHUNK):
        content += chunk
    return content


def proposed_templates(export: Raw) -> list[str]:
    """Guess a template for each top-level name of an export, for the first ``MAX_PROPOSED`` names.

    Each level below that name that looks like a collection of records becomes a variable.
    """
    templates = []
    for name, tree in islice(_children(export).items(), MAX_PROPOSED):
        segments = [_segment(name, is_first=True)]
        level = _sample([tree])
        while len(segments) <= _MAX_VARIABLES and _is_collection(level):
            segments.append("{id}" if len(segments) == 1 else f"{{id{len(segments)}}}")
            level = _sample([child for _, child in level])
        templates.append("/".join(segments))
    return templates


def _children(tree: Raw) -> dict[str, Raw]:
    """Return the children of an object or of an array of objects, without nulls and metadata."""
    children: dict[str, Raw] = {}
    if memoryview(tree)[0] == _OBJECT:
        children = raw_fields(tree)
    elif memoryview(tree)[0] == _ARRAY:
        items = _items(tree)
        if all(memoryview(item)[0] in (_OBJECT, _NULL) for item in items):
            children = {str(index): item for index, item in enumerate(items)}
    return {
        name: child
        for name, child in children.items()
        if name not in ("", _PRIORITY, _VALUE) and memoryview(child)[0] != _NULL
    }


def _sample(trees: Sequence[Raw]) -> list[tuple[str, Raw]]:
    """Return a sample of the children of the given trees. Return an empty list if any tree has no
    children, as is the case for a scalar."""
    share = max(_SAMPLE // len(trees), 10)
    groups = [list(islice(_children(tree).items(), share)) for tree in trees[:_SAMPLE]]
    return [child for group in groups for child in group] if all(groups) else []


def _is_collection(level: Sequence[tuple[str, Raw]]) -> bool:
    """Whether the children at one depth look like records with ids, as opposed to the fields of a
    record. Field names tend to repeat across records, or to hold scalars."""
    names = {name for name, _ in level}
    if 2 * sum(bool(_ID.search(name)) for name in names) > len(names):
        return True
    has_only_objects = all(memoryview(child)[0] == _OBJECT for _, child in level)
    return has_only_objects and 2 * len(names) > len(level)


@dataclass
class SkippedPaths:
    """The paths that did not become keys, grouped by their cause and their place in the tree.

    :ivar count: the number of all such paths.
    """

    count: int = 0
    _groups: dict[tuple[_Path, str], tuple[str, int]] = field(default_factory=dict)

    def add(self, path: _Path, place: _Path, cause: str, reason: str = "") -> None:
        """Record a path.

        :param place: the path with ``*`` for each segment that a variable has matched.
        :param reason: a more exact text than ``cause``, which is shown for the first of a group.
        """
        self.count += 1
        if (group := self._groups.get((place, cause))) is not None:
            self._groups[place, cause] = group[0], group[1] + 1
        elif len(self._groups) < MAX_GROUPS:
            self._groups[place, cause] = f"/{_shown('/'.join(path))}: {_shown(reason or cause)}", 1

    def lines(self) -> Iterator[str]:
        """Yield a printable line for each group."""
        for first, count in self._groups.values():
            yield first if count == 1 else f"{first} (and {count - 1:,} more like it)"
        if others := self.count - sum(count for _, count in self._groups.values()):
            yield f"and {others:,} more"


@dataclass
class Conversion:
    """Converts one export.

    :ivar templates: the paths that become keys.
    :ivar rules: the rules of the database, which the values must satisfy; None if it has none.
    :ivar max_value: the maximum size of a stored value, in bytes.
    :ivar keys: how many keys were produced.
    :ivar priorities: how many ``.priority`` fields were dropped.
    :ivar renamed: how many keys have a percent-encoded name.
    """

    templates: Sequence[Template]
    rules: Rules | None
    max_value: int
    left_out: SkippedPaths = field(default_factory=SkippedPaths)
    keys: int = 0
    priorities: int = 0
    renamed: int = 0

    def entries(self, export: Raw) -> Iterator[LogEntry]:
        """Yield the entries of an export, which :func:`read_export` has returned.

        :raise WrongExport: if the tree is too deep, or has a path twice.
        """
        try:
            yield from self._visit(export, path=(), place=(), matching=self.templates, in_key=False)
        except RecursionError:
            raise WrongExport(TOO_DEEP) from None

    def _visit(
        self, tree: Raw, path: _Path, place: _Path, matching: Sequence[Template], in_key: bool
    ) -> _Walk:
        """Convert a subtree.

        :param matching: the templates that match ``path`` as far as it goes.
        :param in_key: whether an ancestor path becomes a key. Whatever no template matches then
            stays in that key's value.
        """
        first = memoryview(tree)[0]
        if first == _NULL:
            return None
        deeper = [pattern for pattern in matching if len(pattern.literals) > len(path)]
        is_key = len(deeper) < len(matching)
        rest: Raw | None = tree
        if deeper and first in (_OBJECT, _ARRAY):
            rest = yield from self._split(tree, path, place, deeper, in_key or is_key)
        if rest is None or (in_key and not is_key):
            return rest
        if is_key:
            yield from self._entry(rest, path, place)
        elif deeper:
            self.left_out.add(path, place, f"it is a single value above {deeper[0].text}")
        else:
            self.left_out.add(path, place, "it matches no template")
        return None

    def _split(
        self, tree: Raw, path: _Path, place: _Path, deeper: Sequence[Template], in_key: bool
    ) -> _Walk:
        """Convert the children of an object or an array."""
        children: Iterable[tuple[str, Raw]]
        if memoryview(tree)[0] == _ARRAY:
            # Firebase exports an object with numeric names as an array, with null in the gaps.
            children = ((str(index), item) for index, item in enumerate(_items(tree)))
        else:
            _check_names(tree, path)
            if _is_wrapper(fields := raw_fields(tree)):
                return tree
            children = fields.items()
        by_name: dict[str, list[Template]] = {}
        for pattern in deeper:
            by_name.setdefault((pattern.literals[len(path)] or b"").decode(), []).append(pattern)
        for_any = by_name.pop("", [])
        rest: dict[str, Raw] = {}
        is_whole = True
        for name, child in children:
            if name == _PRIORITY:
                continue
            segment = _segment(name, not path)
            named = by_name.get(segment, [])
            below = (*place, "*" if for_any and not named else segment)
            remaining = yield from self._visit(
                child, (*path, segment), below, named + for_any, in_key
            )
            if remaining is not None:
                rest[name] = remaining
            is_whole = is_whole and (remaining is child or memoryview(child)[0] == _NULL)
        if in_key and is_whole:
            return tree
        self.priorities += memoryview(tree)[0] == _OBJECT and _PRIORITY in fields
        return Raw(json.encode(rest)) if rest else None

    def _entry(self, tree: Raw, path: _Path, place: _Path) -> Iterator[LogEntry]:
        """Yield the entry (key and value) for a path, or record why the path cannot be imported."""
        try:
            key = _key(path)
            text = json.format(tree, indent=-1)
            if _MAY_HAVE_METADATA.search(text):
                text = bytes(self._plain(Raw(text)))
            if half := marked_cause(key) or marked_cause(text):
                self.left_out.add(path, place, "surrogate", half)
                return
            # Decode an oversized value only if it is a string: nothing else can become shorter, and
            # decoding a huge object needs much memory.
            if len(text) <= self.max_value or text.startswith(b'"'):
                text = to_text(text)
            rule = self.rules and self.rules.of_key(key)
            if len(text) > self.max_value:
                reason = f"it is too large, with {len(text):,} bytes of {self.max_value:,} at most"
                self.left_out.add(path, place, "size", reason)
            elif rule and rule.ephemeral:
                self.left_out.add(path, place, "the rules make this key ephemeral")
            elif rule and (rule.schema or rule.node_fields) and (bad := failure_of(rule, text, "")):
                self.left_out.add(path, place, "schema", bad.text)
            elif rule and rule.node_fields and (loss := _loss_of(rule, text)):
                self.left_out.add(path, place, loss)
            else:
                yield entry(key, text, 0)
                self.keys += 1
                self.renamed += b"%" in key
        except (CommandError, WrongEntry) as error:
            self.left_out.add(path, place, str(error))
        except RecursionError:
            self.left_out.add(path, place, TOO_DEEP)

    def _plain(self, tree: Raw) -> Raw:
        """Remove Firebase's metadata from a value, at every depth."""
        first = memoryview(tree)[0]
        if first not in (_OBJECT, _ARRAY) or not _MAY_HAVE_METADATA.search(memoryview(tree)):
            return tree
        if first == _ARRAY:
            return Raw(json.encode([self._plain(item) for item in _items(tree)]))
        fields = raw_fields(tree)
        self.priorities += fields.pop(_PRIORITY, None) is not None
        if _is_wrapper(fields):
            return self._plain(fields[_VALUE])
        return Raw(json.encode({name: self._plain(child) for name, child in fields.items()}))


def _shown(text: str) -> str:
    return printable(unmarked(text).encode(), _MAX_SHOWN).decode()


class _Name:
    """A type that msgspec does not know, so that it passes each name of an object to a hook."""


def _check_names(tree: Raw, path: _Path) -> None:
    """Refuse an object that has a name twice, because decoding it would drop the first subtree.

    :raise WrongExport: if a name is repeated.
    """
    seen = set[str]()
    placeholder = _Name()

    def check(_: type, name: str) -> _Name:
        if name in seen:
            raise WrongExport(f"it has the path /{_shown('/'.join((*path, name)))} twice")
        seen.add(name)
        return placeholder

    json.decode(tree, type=dict[_Name, Raw], dec_hook=check)


def _loss_of(rule: KeyRule, text: bytes) -> str | None:
    """Check whether importing a value would lose data. The access rules can make the node fill in a
    field with an owner, a time or a count. If the value has data of another type in such a field,
    return a message that names the field; otherwise return None.

    :param text: a value that has passed :func:`failure_of`.
    """
    value = parsed(text)
    for path in rule.node_fields:
        found: Any = value
        for name in path.split("."):
            found = None if found is None else found.get(name)
        kind, called = (str, "a string") if path == rule.owner else (int, "a whole number")
        if found is not None and type(found) is not kind:
            return f'the node would overwrite its field "{path}", which is not {called}'
    return None


def _is_wrapper(fields: dict[str, Raw]) -> bool:
    """Whether an object stands for a scalar value with a Firebase priority."""
    return _VALUE in fields and len(fields) == 1 + (_PRIORITY in fields)


def _segment(name: str, is_first: bool) -> str:
    """Percent-encode a Firebase name as a key segment, so that a template variable can match it and
    distinct names stay distinct."""
    text = escaped(name)
    # Keys that begin with $ belong to the server.
    return f"%24{text[1:]}" if is_first and text.startswith("$") else text


def _key(path: _Path) -> bytes:
    """Return the key of a path.

    :raise CommandError, WrongEntry: if a client could not write it, or no template could match it.
    """
    key = writable_key_of("/".join(path))
    if "" in path or (len(key) > MAX_SEGMENT and max(map(len, key.split(b"/"))) > MAX_SEGMENT):
        raise WrongEntry(f"a name must have 1 to {MAX_SEGMENT} bytes")
    if len(key) > MAX_KEY:
        raise WrongEntry(f"a key may have {MAX_KEY} bytes")
    return key
