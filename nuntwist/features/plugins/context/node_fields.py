"""Decides the owner, the creation time and the file of a key that a call sets.

Only the last write of each key reaches the ``Writer``. So that write must have the effect that all
writes of the key would have if they were made one by one.
"""

from nuntwist.core.operations.writes.plan import Author, file_field
from nuntwist.core.protocol.calls.requests import StagedSet, Write
from nuntwist.errors import CommandError, ErrorKind, UsageError
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.definitions import KeyRule
from nuntwist.model.access.rules.field_paths import first_non_object, with_paths
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.database import StoredDatabase
from nuntwist.model.file_records import FILE_FIELD
from nuntwist.model.json_values import parsed, plain_field


def carry_node_fields(
    author: Author, database: StoredDatabase, write: StagedSet, earlier: Write | None
) -> None:
    """Complete ``write`` with what the key keeps from the call's earlier write of it.

    :raise CommandError: if the value names another owner for an existing key.
    :raise UsageError: if the write cannot set the owner, or cannot create the key anew.
    """
    rules = author.rules_in(database)
    rule = None if rules is None else rules.of_key(write.key)
    if write.owner is not None and (rule is None or rule.owner is None):
        raise UsageError("the option `owner` needs a template with `owner`", write.key.decode())
    stored = database.value(write.key)
    if earlier is not None and stored is not None:
        write.recreates = not isinstance(earlier, StagedSet) or earlier.recreates
    if (rule and rule.file) or (database.files.records and database.file_of(write.key)):
        is_readable = author.policy.allows(Action.READ, write.key)
        _carry_file(write, earlier, stored if is_readable else None)
    if rule is None or not rule.node_fields:
        return
    is_limited = isinstance(author.policy, VisitorPolicy)
    if is_limited and (write.recreates or write.owner is not None):
        # The rules see only an update, which must not let a visitor take over the key.
        reason = "only a trusted command can set an owner, or set a key that it has removed"
        raise UsageError(reason, write.key.decode())
    text = write.value or b""
    if first_non_object(parsed(text), rule.node_fields) is not None:
        return  # The Writer refuses this value.
    before = stored if earlier is None else earlier.value
    fields = {} if earlier is None or before is None else _omitted_fields(rule, before, text)
    if rule.owner is not None and not is_limited:
        if write.owner is None:
            write.owner = _owner(author, rule, before, text)
        fields[rule.owner] = write.owner
    if fields:
        write.value = with_paths(text, fields)


def _carry_file(write: StagedSet, earlier: Write | None, stored: bytes | None) -> None:
    """Put the key's file into the staged value, so that the call can read it back and move it."""
    text = write.value or b""
    value = parsed(text)
    if not isinstance(value, dict):
        return
    write.drops_file = isinstance(earlier, StagedSet) and earlier.drops_file
    patch = {} if write.patch is None else parsed(write.patch)
    before = file_field(stored if earlier is None else earlier.value)
    if FILE_FIELD in patch:
        file = patch[FILE_FIELD]
        write.drops_file |= file is None
        # Another file inherits nothing from the one that it replaces.
        if (
            isinstance(file, dict)
            and isinstance(before, dict)
            and not file.keys() & {"id", "receipt"}
        ):
            file = before | file
        write.value = with_paths(text, {FILE_FIELD: file})
    elif FILE_FIELD not in value and before is not None:
        write.value = with_paths(text, {FILE_FIELD: before})


def _omitted_fields(rule: KeyRule, before: bytes, text: bytes) -> dict[str, object]:
    """Return the creation time of the value ``before``, if ``text`` lacks it."""
    if rule.created is None or plain_field(text, rule.created) is not None:
        return {}
    created = plain_field(before, rule.created)
    return {} if created is None else {rule.created: created}


def _owner(author: Author, rule: KeyRule, before: bytes | None, text: bytes) -> str | None:
    """Return the owner after a write without the option ``owner``.

    :param before: the key's value before the write; None for a new key.
    """
    assert rule.owner is not None
    named = plain_field(text, rule.owner)
    if before is None:
        if author.sets_node_fields and isinstance(named, str):
            return named
        caller = author.principal.user if author.principal.is_visitor else None
        return None if caller is None else caller.decode()
    current = plain_field(before, rule.owner)
    if named is not None and named != current:
        reason = (
            f"the field `{rule.owner}` names another owner; to change the owner, the function must"
            " pass the option `owner`, as in context.merge(key, {}, owner=user)"
        )
        raise CommandError(rule_error(rule, "write", reason, ErrorKind.INVALID))
    return current if isinstance(current, str) else None
