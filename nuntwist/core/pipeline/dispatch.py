"""Parses and runs one call, and enforces the preconditions that its operation declares.

    input ──parse──▶ call ──▶ has the node caught up? ──▶ logged in? ──▶ writes accepted?
                                  ──▶ next in order, and no retry? ──▶ permitted? ──▶ operation

Each step may fail the call with an error, in which case nothing has changed. The *outcome* of an
operation is its result, an Error, a Listing that is sent in slices, or a Deferred of one of these.
"""

from functools import partial
from typing import Any, Final

from twisted.logger import Logger
from twisted.python.failure import Failure

from nuntwist.base.metrics import Counters
from nuntwist.core.commit.journal import Journal
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.pipeline.idempotency import IdempotencyTable
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import INVALID, Call, DeclaredOperation, Needs
from nuntwist.core.protocol.classic import parser as classic
from nuntwist.core.protocol.framing import TOO_LONG
from nuntwist.core.protocol.jsonrpc import parser as jsonrpc
from nuntwist.core.sessions.audit import Audit
from nuntwist.core.sessions.session import Session
from nuntwist.errors import (
    INTERNAL,
    NO_DATABASE,
    NOT_ADMIN,
    RULES_CHANGED,
    SECURE_KEY,
    CommandError,
    Error,
    ErrorKind,
)
from nuntwist.model.access.rules.visitor_policy import NO_RULES, VisitorPolicy

MAX_SHORT_MESSAGE: Final = 64 << 10
"""The size in bytes up to which a JSON message from any client is decoded. A longer one is decoded
only if the session's login and the method justify its size."""
_NOT_SHORT: Final = Error(
    ErrorKind.TOO_LARGE, b"this request may have at most %d bytes" % MAX_SHORT_MESSAGE
)
_RETRY_WITHOUT_LOGIN: Final = Error(
    ErrorKind.OUTCOME_UNKNOWN, b"this write may have been applied; log in to retry it"
)
_ADMIN = int(Needs.ADMIN)
_DATABASE = int(Needs.DATABASE)
_ADMIN_OR_DATABASE = int(Needs.ADMIN_OR_DATABASE)
_logger = Logger()


class Dispatcher:
    """Parses, authorises and runs single calls.

    :param longest: the maximum length of a line, in bytes.
    :ivar audit: records logins and the calls of admins; None if the audit log is off.
    """

    def __init__(
        self,
        registry: Registry,
        journal: Journal,
        node_state: NodeState,
        idempotency: IdempotencyTable,
        counters: Counters,
        longest: int,
    ) -> None:
        self.registry = registry
        self.operations = registry.operations
        self.audit: Audit | None = None
        self._journal = journal
        self._node_state = node_state
        self._idempotency = idempotency
        self._counters = counters
        text = b"command too long: the limit is %d bytes" % longest
        self._too_long = Error(ErrorKind.TOO_LARGE, text, limit="NUN_MAX_LINE")

    def parse(self, session: Session, item: bytes | Call) -> Call:
        """Parse a line or a message in the dialect of a session; a ``Call`` is returned
        unchanged."""
        if isinstance(item, Call):
            return item
        if item == TOO_LONG:
            return Call(INVALID, id=b"null", error=self._too_long)
        if not session.speaks_json:
            return classic.parse(item, self.registry.commands)
        commands = {} if session.identity.principal.is_visitor else self.registry.commands
        refuse = partial(self._refuse_long, session) if len(item) > MAX_SHORT_MESSAGE else None
        return jsonrpc.parse(item, self.registry.methods, commands, refuse)

    def _refuse_long(self, session: Session, name: str) -> Call | None:
        """Decide whether to decode a message that is longer than ``MAX_SHORT_MESSAGE``. Return None
        if the session may send such a message for the method, and otherwise a call that fails."""
        identity = session.identity
        if identity.admin:
            return None
        # A visitor does not need long watch requests: if a request for several patterns is refused,
        # the client libraries request each pattern separately.
        is_long_watch_allowed = name in ("watch", "unwatch") and not identity.principal.is_visitor
        # `over_http` marks the methods that REST offers. These are also the methods that carry
        # values, and so may be long.
        if self.registry.methods[name].over_http or is_long_watch_allowed:
            # A client may pipeline such a write behind a login that fails. It must get the same
            # error as for a short message, because a client never retries a write that is refused
            # as too large.
            return Call("write", error=NO_DATABASE) if identity.database is None else None
        operation = self.operations.get(name)
        if operation is not None and operation.needs & Needs.ADMIN:
            return Call(name, name="json-admin", error=NOT_ADMIN)
        if identity.database is None or identity.principal.is_visitor:
            return Call(INVALID, error=_NOT_SHORT)
        return None

    def outcome(self, session: Session, call: Call) -> Any:
        """Authorise and run a call."""
        operation = self.operations[call.operation]
        journal = self._journal
        node_state = self._node_state
        outcome: Any = unmet_need(session, operation, call)
        # A call with a sequence number always writes to the log: its response is saved for retries.
        needs_log = not operation.only_reports or call.numbering is not None
        refusal = node_state.write_error if needs_log else node_state.role_error
        if node_state.is_starting and _needs_current_state(session, operation):
            outcome = node_state.stale_error
        elif outcome is not None and call.numbering is not None and call.numbering.again:
            # The session has lost its login, but an earlier copy of the write had one.
            outcome = _RETRY_WITHOUT_LOGIN
        elif outcome is None and operation.writes and refusal is not None:
            outcome = journal.log.forwarder.refusal(refusal)
        elif outcome is None:
            run = self._run_for_visitor if session.identity.principal.is_visitor else _run
            before = journal.index
            try:
                if call.numbering is None:
                    outcome = run(session, operation, call)
                else:
                    outcome = self._idempotency.once(
                        session, call.numbering, lambda: run(session, operation, call)
                    )
            except Exception as error:
                journal.interrupted(error, since=before)
                raise
            if operation.writes and journal.index == before:
                self._confirm_read(session, call, outcome)
            if operation.awaits_log or (
                operation.writes and (journal.index != before or isinstance(outcome, Error))
            ):
                # Hold the response until clients may see all log entries so far. This applies to
                # errors too, because an error can reveal a write that may still be lost.
                session.output.depend_on(journal.index)
        return outcome if self.audit is None else self.audit.outcome(session, call, outcome)

    def _confirm_read(self, session: Session, call: Call, outcome: Any) -> None:
        """Treat a write that has logged nothing as a read of the primary's data. Its result or
        refusal would be stale if another node had become primary."""
        if self.operations[call.operation].only_reports and not session.linearizable:
            return
        if depends_on_data(call, outcome):
            self._journal.confirm_primary()

    def _run_for_visitor(self, session: Session, operation: DeclaredOperation, call: Call) -> Any:
        """Run a call of a visitor, and count it in the metrics if the access rules refuse it."""
        database = session.identity.database
        assert database is not None
        if operation.needs is not Needs.NOTHING:
            policy = session.identity.policy
            if not isinstance(policy, VisitorPolicy) or policy.rules is NO_RULES:
                return RULES_CHANGED
            # An access rule may read any key, so hold the response until clients may see the
            # database's last write. For a write, `outcome` does that.
            if not operation.writes:
                session.output.depend_on(database.last_index)
        outcome = _run(session, operation, call)
        if isinstance(outcome, Error) and outcome.details and "action" in outcome.details:
            self._counters.note_refusal(database.name, outcome.details, outcome.kind.value)
        return outcome


def _run(session: Session, operation: DeclaredOperation, call: Call) -> Any:
    if call.error is not None:
        return call.error
    try:
        if operation.right is not None:
            session.identity.policy.check(operation.right, call.arguments[0])
        return operation.run(session, *call.arguments)
    except CommandError as error:
        return error.error


def _needs_current_state(session: Session, operation: DeclaredOperation) -> bool:
    """Whether an operation depends on this node's keys or permissions, and so must wait until the
    node has caught up. Logins check that themselves, and the primary decides an admin's writes."""
    if operation.needs & Needs.ADMIN or (session.identity.admin and operation.writes):
        return False
    return operation.needs is not Needs.NOTHING


def depends_on_data(call: Call, outcome: Any) -> bool:
    """Whether the outcome of a write could be different on a node with newer data."""
    if not isinstance(outcome, Error):
        return True
    is_temporary = outcome.retry or outcome.kind in (ErrorKind.RATE_LIMITED, ErrorKind.UNAVAILABLE)
    return call.error is None and not is_temporary


def unmet_need(session: Session, operation: DeclaredOperation, call: Call) -> Error | None:
    """Return an error if the session is not logged in as the call requires; else None."""
    # A bitwise operator on an IntFlag takes a microsecond, so plain ints are used.
    needs = int(operation.needs)
    if not session.identity.principal.admin:
        if call.as_admin or (needs & _ADMIN and not needs & _DATABASE):
            return NOT_ADMIN
        if needs & _ADMIN:
            # This non-admin has called an operation that needs both ADMIN and DATABASE; these
            # access the "$$" keys of the selected database. If it is a write and no database is
            # selected, report that instead of the missing right, as any other write does.
            lacks_database = session.identity.database is None and call.operation == "write_secure"
            return NO_DATABASE if lacks_database else SECURE_KEY
        if needs & _ADMIN_OR_DATABASE and session.identity.database is None:
            return NO_DATABASE
    return NO_DATABASE if needs & _DATABASE and session.identity.database is None else None


def error_of(reason: Failure) -> Error:
    """Return the error of an operation whose Deferred has failed; an unexpected one is logged."""
    if isinstance(reason.value, CommandError):
        return reason.value.error
    _logger.failure("unexpected error in a command", failure=reason)
    return INTERNAL
