"""Checks values against the rules, and adds the server-written *node fields*: owner, timestamps and
counts.

This applies to all writers, including the back end. Fields are kept as JSON text, so that numbers
lose no digits.
"""

import json as standard_json
from typing import Any, Final

from msgspec import json

from nuntwist.base.log_entry import LogEntry, stamp_milliseconds
from nuntwist.errors import CommandError, Error, ErrorKind, shorten
from nuntwist.model.access.rules.definitions import DEFAULT_MAX_BYTES, KeyRule
from nuntwist.model.access.rules.field_paths import (
    first_non_object,
    remove_paths,
    with_paths,
    without_paths,
)
from nuntwist.model.access.rules.visitor_policy import rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.json_limits import AS_ZEROS, without_strings
from nuntwist.model.json_values import parsed, plain_field
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.queries.array_index import LIMITS, MAX_ELEMENTS, is_array, items_of
from nuntwist.model.queries.field_index import parsed_once, sort_key_of_fields
from nuntwist.model.ranges import matched_by

STEPS_PER_BYTE: Final = 4
"""The work budget of a visitor's request, in steps per byte of ``max_bytes`` (or of its default, if
that is larger). A step is about 0.3 microseconds of CPU time."""
KEEP_TIME: Final = "keep"
"""A back end writes this value into the ``updated`` field to leave the stored timestamp
unchanged."""
_DECODING_STEPS: Final = 2
"""The cost of decoding one array item or field, in steps."""
_MERGING_STEPS: Final = 64
"""The cost of merging one object of a patch, in steps."""
_INDEXING_STEPS: Final = 32
"""The cost of adding one element of an array to a few indexes, in steps."""
_FIELD_BYTES: Final = 512
"""The maximum size of a field that the node adds to a value, such as the owner, in bytes."""
_SMALL: Final = 256
"""A margin in bytes for the quick size check before decoding. A text that exceeds its limit by no
more than this is still decoded and measured exactly."""
_MAX_REASON: Final = 200


def _checked_form(text: bytes) -> Any:
    """Decode a stored text for schema validation; integers beyond 2^53 become doubles.

    Clients read such integers as doubles too, and jsonschema-rs is slow to compare them exactly.

    :raise ValueError: if an object has a duplicate field. Both copies would be stored, but only one
        would be validated.
    """
    value = parsed(text)
    if isinstance(value, str):
        return value
    # Skip the slower second parse if the text has no long number and re-encodes to itself, which
    # rules out duplicate fields.
    if b"0" * 16 not in text.translate(AS_ZEROS) and json.encode(value) == text:
        return value
    return standard_json.loads(text, parse_int=_number, object_pairs_hook=_object)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("an object has a field twice")
    return fields


def _number(text: str) -> int | float:
    number = int(text)
    return number if abs(number) <= 2**53 else float(number)


def failure_of(rule: KeyRule, text: bytes, action: str) -> Error | None:
    """Validate a value, ignoring its server-written fields; return the error, or None if it is
    valid."""
    value: Any = None
    failure = None
    try:
        value = _checked_form(text)
    except ValueError as error:
        failure = "", str(error)
    if failure is None and rule.node_fields and action != "publish":
        if (parent := first_non_object(value, rule.node_fields)) is None:
            remove_paths(value, rule.node_fields)
        else:
            failure = parent, 'it is not of type "object"'
    if failure is None and rule.schema is not None:
        failure = rule.schema.failure(value)
    if failure is None:
        return None
    path, reason = (shorten(part.encode(), _MAX_REASON).decode() for part in failure)
    why = f'the value breaks the rules for "{rule.template.text}"{path and " at "}{path}: {reason}'
    return rule_error(rule, action, why, ErrorKind.INVALID, path=path, reason=reason)


def check(rule: KeyRule, text: bytes, action: str, is_limited: bool) -> None:
    """Check the stored text of a value or a message.

    :param is_limited: whether a visitor has sent it, so that ``max_bytes`` applies.
    :raise CommandError: if it is too long or invalid.
    """
    if is_limited and is_too_long(rule, text):
        raise _too_long(rule, action)
    if rule.node_fields or rule.schema is not None:
        error = failure_of(rule, text, action)
        if error is not None:
            raise CommandError(error)


def is_too_long(rule: KeyRule, text: bytes) -> bool:
    """Whether a value exceeds ``max_bytes``, so that a visitor could not write it."""
    return len(text) > rule.max_bytes and _own_size(rule, text) > rule.max_bytes


def oversized_array(rule: KeyRule, key: bytes, text: bytes) -> Error | None:
    """Return an error if a value, with its node fields, does not fit an array index that the rule
    allows. One such value would make the queries of all visitors fail."""
    for where in rule.array_filters:
        value = parsed_once(text)
        orders = [(), *((path,) for path in rule.order_by)]
        longest = max(orders, key=lambda order: len(sort_key_of_fields(value, order)))
        if items_of(key, value, where + longest) is None:
            field = next(".".join(path) for path in where if is_array(path))
            reason = f'the rules for "{rule.template.text}" index {field}, which may have {LIMITS}'
            return rule_error(rule, "write", reason, ErrorKind.TOO_LARGE)
    return None


def _too_long(rule: KeyRule, action: str) -> CommandError:
    reason = f'the rules for "{rule.template.text}" allow {rule.max_bytes} bytes'
    return CommandError(rule_error(rule, action, reason, ErrorKind.TOO_LARGE, "max_bytes"))


class Meter:
    """Estimates the size and the validation cost of a visitor's request before decoding it."""

    def __init__(self) -> None:
        self._steps = 0

    def add(self, rule: KeyRule, sent: bytes, action: str, held: bytes | None = None) -> None:
        """Add a value, a message or a patch to the estimate. :func:`check` tests its exact size
        later.

        :param sent: its JSON text.
        :param held: for a patch, the stored text into which the patch is merged.
        :raise CommandError: if it cannot fit ``max_bytes``, or the request would take too long.
        """
        # A patch may be longer than its result, because it can name every old field to remove it.
        room = rule.max_bytes + _FIELD_BYTES * len(rule.node_fields) + 2 * len(held or b"") + _SMALL
        if len(sent) > room and _least_stored(sent) > room:
            raise _too_long(rule, action)
        self.add_work(rule, sent, action, held)

    def add_work(self, rule: KeyRule, sent: bytes, action: str, held: bytes | None = None) -> None:
        """Add a value's validation cost to the estimate, without checking it against
        ``max_bytes``."""
        for text in (sent, held):
            if text and text[0] in b"[{":
                structure = without_strings(text)
                objects = structure.count(b"{")
                parts = objects + structure.count(b"[") + structure.count(b",")
                self._steps += _DECODING_STEPS * parts
                self._steps += _MERGING_STEPS * objects if held is not None and text is sent else 0
                self._steps += rule.schema.steps(parts, structure) if rule.schema else 0
                if rule.array_filters:
                    self._steps += _INDEXING_STEPS * min(parts, MAX_ELEMENTS)
        if self._steps > STEPS_PER_BYTE * max(rule.max_bytes, DEFAULT_MAX_BYTES):
            reason = f'it would take too long to check this for "{rule.template.text}": send less'
            raise CommandError(rule_error(rule, action, reason, ErrorKind.TOO_LARGE, "max_bytes"))


def _least_stored(sent: bytes) -> int:
    """Return a lower bound for the bytes that are stored for a JSON text."""
    if sent[:1] == b'"':
        # An escape sequence uses up to six bytes for one stored byte.
        return max(len(sent) - 5 * sent.count(b"\\"), len(sent) // 6) - 2
    return len(sent.translate(None, b" \t\r\n"))


def _own_size(rule: KeyRule, text: bytes) -> int:
    """Return the size of a value without the fields that the node adds. Clients send those back in
    updates, and they must not count against ``max_bytes``."""
    # Server-written fields are short, so a value far above the limit is too long even without them.
    if not rule.node_fields or len(text) > rule.max_bytes + _FIELD_BYTES * len(rule.node_fields):
        return len(text)
    if not isinstance(parsed(text), dict):
        return len(text)
    return len(without_paths(text, rule.node_fields))


def with_fields(
    rule: KeyRule,
    database: StoredDatabase,
    key: bytes,
    text: bytes,
    old: LogEntry | None,
    user: bytes | None,
    now: float,
    is_back_end: bool,
) -> bytes:
    """Add the owner, creation time and counts to a value that has passed :func:`check`.

    :param old: the entry that the value replaces; None if the key is being created.
    :param user: the id of the writing visitor; None if the writer is not a visitor.
    :param now: wall time in seconds since 1970.
    :param is_back_end: whether the writer is exempt from the visitor checks, and may set the owner
        and the creation time. Such a writer may also set the ``updated`` field of a new key, or
        preserve it in an existing key by sending ``KEEP_TIME``.
    """
    fields: dict[str, Any] = {}
    before = b"" if old is None else old.value or b""
    if rule.owner is not None:
        owner = plain_field(before, rule.owner) if old else user and user.decode()
        named = plain_field(text, rule.owner) if is_back_end else None
        fields[rule.owner] = next(
            (candidate for candidate in (named, owner) if isinstance(candidate, str)), None
        )
    if rule.created is not None:
        # A value that was written before the rules were set has no creation time, so use the time
        # of its last write.
        first = int(now * 1000) if old is None else stamp_milliseconds(old.stamp)
        saved = plain_field(before, rule.created)
        given = plain_field(text, rule.created) if is_back_end else None
        fields[rule.created] = next(
            candidate for candidate in (given, saved, first) if type(candidate) is int
        )
    if rule.updated is not None:
        given = plain_field(text, rule.updated) if is_back_end else None
        fields[rule.updated] = _update_time(rule.updated, given, old, now)
    # Skip counting when a visitor creates a key: the policy allows that only if none of the keys to
    # be counted exist, so all counts are zero.
    are_zero = old is None and not is_back_end
    counts = dict.fromkeys(rule.counts, 0) if are_zero else _counts(rule, database.key_index, key)
    return with_paths(text, fields | counts)


def _update_time(path: str, given: object, old: LogEntry | None, now: float) -> int:
    """Return the timestamp to store in the ``updated`` field. ``given`` is the value that a back
    end sent in that field, if any."""
    if old is None:
        # A new key keeps the given time, so that imported data keeps its timestamps.
        return given if type(given) is int else int(now * 1000)
    # Only KEEP_TIME preserves the stored timestamp. Sending the old timestamp must not preserve it,
    # because every read-modify-write of a whole value sends the old timestamp back.
    if given != KEEP_TIME:
        return int(now * 1000)
    stored = plain_field(old.value or b"", path)
    return stored if type(stored) is int else stamp_milliseconds(old.stamp)


def recounted(rule: KeyRule, database: StoredDatabase, key: bytes) -> bytes | None:
    """Return a key's value with its count fields (such as a number of votes) brought up to date;
    None if the value needs no update or is not a JSON object."""
    text = database.value(key)
    if text is None:
        return None
    counted = with_counts(rule, database.key_index, key, text)
    return None if counted is text else counted


def with_counts(rule: KeyRule, key_index: SortedIndex, key: bytes, text: bytes) -> bytes:
    """Return a key's JSON text with its count fields (such as a number of votes) brought up to
    date. If they are already current, or the text is not a JSON object, return the same bytes
    object."""
    value = parsed(text)
    stale = {
        path: count
        for path, count in _counts(rule, key_index, key).items()
        if first_non_object(value, [path]) is None and not _has_count(value, path, count)
    }
    return with_paths(text, stale) if stale else text


def _has_count(value: Any, path: str, count: int) -> bool:
    for name in path.split("."):
        value = value.get(name, {})
    return type(value) is int and value == count


def without_counts(rule: KeyRule, text: bytes) -> bytes:
    """Return a text without the fields that hold counts."""
    return without_paths(text, rule.counts) if isinstance(parsed(text), dict) else text


def _counts(rule: KeyRule, key_index: SortedIndex, key: bytes) -> dict[str, int]:
    segments = key.split(b"/")
    count = key_index.count
    return {
        name: count(matched_by(form.fill(segments) or b"")) for name, form in rule.counts.items()
    }
