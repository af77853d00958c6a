"""Collects the writes of a plugin's command or of a function, to apply them atomically."""

from functools import cached_property
from typing import Final, Literal, NoReturn

from msgspec import structs

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.client.values.dropped_fields import TypedReads
from nuntwist.core.operations.common import selected
from nuntwist.core.operations.reads import Reads
from nuntwist.core.operations.refused import Refused
from nuntwist.core.operations.writes.plan import Author, ValidatorTime
from nuntwist.core.operations.writes.validators import Validators
from nuntwist.core.operations.writes.writer import Writer
from nuntwist.core.protocol.calls.requests import JobWrite, StagedSet, Write
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import DENIED, CommandError, Error, UsageError, naming_key
from nuntwist.features.plugins.context.node_fields import carry_node_fields
from nuntwist.features.plugins.context.own_writes import UNKNOWN_ORDER, OwnWrites
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.visitor_policy import Attempt, VisitorPolicy, rule_error
from nuntwist.model.json_values import key_of, to_json
from nuntwist.model.key_index import SortedIndex
from nuntwist.model.queries.query import Selection

type RequiredAction = Literal["read", "create", "update", "set", "delete"]
_RIGHTS: Final = {
    "read": Action.READ,
    "create": Action.WRITE,
    "update": Action.WRITE,
    "set": Action.WRITE,
    "delete": Action.REMOVE,
}
"""The actions of ``context.require``, with the right that each needs in a permission list."""


class StagedWrites:
    """Buffers the writes of one call until it returns. Reads within the call see these writes.

    :param may_write: False for a command that only reads.
    :ivar database: the database of the call.
    :ivar author: the identity and the rights with which the call writes, which may exceed those of
        the session.
    :ivar job_run: the run of a job that has made the call, if one has.
    :ivar writes: the last write of each key, which is a ``set`` or a ``remove``.
    :ivar typed_reads: decodes the values that the call reads.
    :ivar failure: the error with which the call was aborted, if it was.
    """

    def __init__(
        self, reads: Reads, session: Session, author: Author, may_write: bool = True
    ) -> None:
        self.writes: dict[bytes, Write] = {}
        self.failure: Error | None = None
        self.typed_reads = TypedReads()
        self._may_write = may_write
        self._validator_time = ValidatorTime()
        self._reads = reads
        self._session = session
        self.database = selected(session)
        self.author = author
        self.job_run = session.identity.job_run

    @cached_property
    def own_writes(self) -> OwnWrites:
        """The writes as the call reads them."""
        return OwnWrites(self.author, self.database, self._validator_time)

    def find(self, key: bytes) -> LogEntry | None:
        """Return the entry that a key would have after the writes so far; None if it has none."""
        if key not in self.own_writes:
            return self._reads.get(self._session, key)
        # A key of which only the counts have changed may have expired.
        if key not in self.writes and self._reads.get(self._session, key) is None:
            return None
        value = self.own_writes.value_of(key)
        return None if value is None else LogEntry(value, 0, 0, 0, SET, self.database.number, key)

    def index_for(self, selection: Selection, validators: Validators) -> SortedIndex:
        """Return the index of a query as it would be after the writes so far. Abort the call if the
        place of one of those writes is known only at the commit."""
        if not self.own_writes.is_order_known(selection, validators):
            self.abort(UNKNOWN_ORDER)
        if self._validator_time.refusal is not None:
            self.abort(self._validator_time.refusal)
        return self.own_writes.view_of(selection.sorted_index)

    def text_of(self, key: bytes) -> bytes | None:
        """Return the value of a key as JSON text; None if it has none.

        :raise CommandError: if the call may not read the key.
        """
        if key not in self.writes:
            self.author.policy.check(Action.READ, key)
        entry = self.find(key)
        return None if entry is None else to_json(entry.value or b"")

    def expiry_of(self, key: bytes) -> int | None:
        """Return when an existing key would expire after the writes so far, in milliseconds since
        1970; None for never."""
        write = self.writes.get(key)
        if isinstance(write, StagedSet):
            if write.ttl_ms is not None:
                return int(write.time * 1000) + write.ttl_ms
            if not write.keep_ttl:
                return None
        lifetime = self.database.lifetimes.of(self.database.find(key))
        return lifetime.expires if lifetime and lifetime.expires else None

    def add(self, write: Write) -> None:
        """Add a write, replacing an earlier write of its key. With ``keep_ttl``, the key keeps the
        lifetime of that earlier write.

        :raise CommandError: if the write would change the key's owner in a way that is not allowed.
        """
        if not self._may_write:
            raise TypeError("a command with the right r cannot write")
        earlier = self.writes.get(write.key)
        if isinstance(write, StagedSet):
            carry_node_fields(self.author, self.database, write, earlier)
        if write.keep_ttl and earlier is not None:
            write.keep_ttl = earlier.keep_ttl
            write.ephemeral |= earlier.ephemeral
            if write.ttl_ms is None:
                write.ttl_ms = earlier.ttl_ms
        self.writes[write.key] = write
        if type(write) is not JobWrite:
            self.own_writes.record(write)

    def require(self, action: str, key: str) -> None:
        """Raise an error unless the calling session itself may perform an action on a key; see
        :meth:`nuntwist.app.Context.require`."""
        if action not in _RIGHTS:
            raise UsageError(f"the action must be one of {', '.join(_RIGHTS)}")
        policy = self._session.identity.policy
        name = key_of(key)
        policy.check(_RIGHTS[action], name)
        # The response may reveal whether the key exists. Reading the key holds the response back
        # until the key's last write can no longer be lost.
        self._reads.get(self._session, name)
        exists = self.database.value(name) is not None
        is_allowed = action != ("create" if exists else "update")
        if not is_allowed and policy.allows(Action.READ, name):
            if exists:
                raise Refused("the key exists already", "conflict")
            raise Refused("the key does not exist", "not_found")
        if isinstance(policy, VisitorPolicy) and action != "read":
            # Skip the rules about a key's TTL, because the command chooses the TTL, not the client.
            attempt = Attempt(name, action == "delete", keeps_lifetime=True, is_ephemeral=True)
            if not (is_allowed and policy.check_write(attempt)):
                raise CommandError(rule_error(policy.rules.of_key(name), "write"))
        elif not is_allowed:
            raise CommandError(DENIED)

    def abort(self, error: Error) -> NoReturn:
        """Raise CommandError, and make the call fail even if its code catches that."""
        self.failure = self.failure or error
        raise CommandError(error)

    def apply(
        self, writer: Writer, returned: bytes | None, is_counted: bool = False
    ) -> Written | Error:
        """Apply all writes or none, and return the result of the call.

        :param returned: the call's return value for the client, in the form in which values are
            stored.
        :param is_counted: whether the call has been charged to a visitor's rate limits already.
        :raise CommandError: if that value is too long, or the node is not accepting writes.
        """
        if self.failure is not None:
            return self.failure
        writer.check_size(returned)
        writes = list(self.writes.values())
        result = writer.write(self.author, self.database, writes, is_counted, self._validator_time)
        if isinstance(result, Error):
            if result.index is not None:
                key = writes[result.index].key
                result = naming_key(self._without_hidden_fields(result, key), key)
            return structs.replace(result, index=None)
        for name in self.typed_reads.suspects():
            self.typed_reads.verify(name, self.database.value(name.encode()) or b"")
        return Written(result.version, () if returned is None else (to_json(returned).decode(),))

    def _without_hidden_fields(self, error: Error, key: bytes) -> Error:
        """Hide the path and the reason of a schema error from a visitor who may not read the key.

        Both can name fields of the stored value, which the call has read with its greater rights.
        They become the error's ``cause``, which only the admin sees.
        """
        policy = self._session.identity.policy
        if not isinstance(policy, VisitorPolicy) or policy is self.author.policy:
            return error
        rule = policy.rules.of_key(key)
        details = error.details or {}
        if rule is None or "path" not in details or policy.allows(Action.READ, key):
            return error
        message = (
            f'the value breaks the rules for "{rule.template.text}";'
            " only its readers and the admin see how"
        )
        place = f"at {details['path']}: " if details["path"] else ""
        cause = f"{place}{details['reason']}".encode()
        return structs.replace(rule_error(rule, "write", message, error.kind), cause=cause)
