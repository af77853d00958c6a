"""Lets a call read its own writes as they will be stored, with the fields that the node fills in.

Those fields are computed when a key is read, so a call that only writes does not pay for them. What
a validator replaces, and the details of a new file, are known only at the commit. A query that
sorts or filters by such a field is refused.
"""

from typing import Final

from nuntwist.core.operations.writes.plan import Attachment, Author, ValidatorTime, file_field
from nuntwist.core.operations.writes.rule_checks import with_node_fields
from nuntwist.core.operations.writes.validators import Validators
from nuntwist.core.protocol.calls.requests import StagedSet, Write
from nuntwist.errors import SORTING, CommandError, Error, ErrorKind
from nuntwist.features.plugins.context.changed_keys import ChangedKeys
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import KeyRule
from nuntwist.model.access.rules.field_paths import first_non_object
from nuntwist.model.access.rules.value_checks import with_counts
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FILE_FIELD
from nuntwist.model.json_values import parsed, to_text
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.queries.overlay import IndexOverlay
from nuntwist.model.queries.query import Selection

UNKNOWN_ORDER: Final = Error(
    ErrorKind.INVALID,
    b"a function cannot sort or filter its own write by a field that a validator or a new file"
    b" fills in: query before you write",
)


class OwnWrites:
    """The keys that a call has changed: those that it has written, and those that count them."""

    def __init__(
        self, author: Author, database: StoredDatabase, validator_time: ValidatorTime
    ) -> None:
        self._validator_time = validator_time
        self._author = author
        self._database = database
        self._rules = author.rules_in(database)
        # The last write of each changed key; None if only its counts have changed.
        self._writes: dict[bytes, Write | None] = {}
        self._changes = ChangedKeys()
        self._values: dict[bytes, bytes | None] = {}
        # For each index and pattern, how many changes `is_order_known` has examined.
        self._examined: dict[tuple[SortedIndex, bytes], int] = {}
        self._overlays: dict[SortedIndex, IndexOverlay] = {}

    def __contains__(self, key: bytes) -> bool:
        return key in self._writes

    def record(self, write: Write) -> None:
        """Make a write visible to the later reads of the call."""
        self._writes[write.key] = write
        counting_keys = [] if self._rules is None else self._rules.counting_keys(write.key)
        for key in (write.key, *counting_keys):
            self._writes.setdefault(key, None)
            self._values.pop(key, None)
            self._changes.add(key)

    def value_of(self, key: bytes) -> bytes | None:
        """Return the text that a changed key would store now; None if it would not exist.

        :raise CommandError: a retryable error, if the node cannot count keys yet.
        """
        if key not in self._values:
            self._values[key] = self._completed(key, self._given_value(key))
        return self._values[key]

    def view_of(self, stored: SortedIndex) -> SortedIndex:
        """Return an index as it would be after the writes so far."""
        changes = self._changes.under(stored.prefix)
        if not changes:
            return stored
        if stored not in self._overlays:
            self._overlays[stored] = IndexOverlay(stored)
        overlay = self._overlays[stored]
        # The key index needs no fields, and the counts are computed from it.
        value_of = self._given_value if stored is self._database.key_index else self.value_of
        for key in dict.fromkeys(changes[overlay.change_count :]):
            overlay.write(key, self._database.value(key), value_of(key))
        overlay.change_count = len(changes)
        return overlay

    def is_order_known(self, selection: Selection, validators: Validators) -> bool:
        """Whether the written keys already have the fields that a query sorts and filters by."""
        query = selection.query
        index = selection.sorted_index
        if not query.paths:
            return True
        uses_file = any(path[:1] == (FILE_FIELD,) for path in query.paths)
        changes = self._changes.under(query.prefix)
        examined = self._examined.get((index, query.prefix), 0)
        for key in dict.fromkeys(changes[examined:]):
            write = self._writes[key]
            if not isinstance(write, StagedSet):
                continue
            if uses_file and self._has_incomplete_file(key):
                return False
            if self._is_moved_by_validator(write, index, validators):
                return False
        self._examined[index, query.prefix] = len(changes)
        return True

    def _has_incomplete_file(self, key: bytes) -> bool:
        rule = self._rule_if_readable(key)
        file = file_field(self.value_of(key)) if rule and rule.file else None
        if not isinstance(file, dict):
            return False
        record = self._database.files.records.get(str(file.get("id")))
        return record is None or file != record.field(file["id"])

    def _is_moved_by_validator(
        self, write: Write, index: SortedIndex, validators: Validators
    ) -> bool:
        key = write.key
        value = self.value_of(key)
        stored = self._database.value(key)
        try:
            replaced = validators.run(
                self._author.principal, self._database, write, stored, value, self._validator_time
            )
        except CommandError:
            return False  # The Writer refuses the value, unless the call corrects it.
        if replaced is value:
            return False
        replaced = self._completed(key, replaced)
        return index.items_for(key, replaced or b"") != index.items_for(key, value or b"")

    def _given_value(self, key: bytes) -> bytes | None:
        write = self._writes[key]
        if write is None:
            return self._database.value(key)
        return None if write.value is None else to_text(write.value)

    def _rule_if_readable(self, key: bytes) -> KeyRule | None:
        rule = None if self._rules is None else self._rules.of_key(key)
        # The fields would reveal the stored value to a command that may only write the key.
        if rule and rule.node_fields and self._author.policy.allows(Action.READ, key):
            return rule
        return None

    def _completed(self, key: bytes, text: bytes | None) -> bytes | None:
        """Return a text of a changed key with the fields that the node fills in."""
        write = self._writes[key]
        rule = self._rule_if_readable(key)
        if rule is None or text is None:
            return text
        if isinstance(write, StagedSet):
            text = self._with_fields(rule, write, text)
        if not rule.counts:
            return text
        if not self._database.key_index.is_complete:
            raise CommandError(SORTING)
        return with_counts(rule, self.view_of(self._database.key_index), key, text)

    def _with_fields(self, rule: KeyRule, write: StagedSet, text: bytes) -> bytes:
        if first_non_object(parsed(text), rule.node_fields) is not None:
            return text  # The Writer refuses this value.
        database = self._database
        is_new = write.recreates or database.value(write.key) is None
        old = None if is_new else database.find(write.key)
        file = None if rule.file is None else Attachment(file_field(text))
        return with_node_fields(self._author, database, rule, write, old, text, write.time, file)
