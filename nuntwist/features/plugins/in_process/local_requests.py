"""Runs the requests of code inside the process, in order, on temporary sessions."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, override

from twisted.internet.defer import Deferred

from nuntwist.base.lifecycle import FeaturePart
from nuntwist.client.files.chunks import ChunkRequest, ChunkResponse
from nuntwist.core.commit.node_state import NodeState
from nuntwist.core.operations.local_session import NodeSession
from nuntwist.core.pipeline.registry import Registry
from nuntwist.core.protocol.calls.call import Call
from nuntwist.core.protocol.jsonrpc.parser import call_of
from nuntwist.core.sessions.identity import JobRun
from nuntwist.errors import (
    NO_DATABASE,
    NO_SUCH_DATABASE,
    NOT_RUNNING,
    CommandError,
    ErrorKind,
)
from nuntwist.model.catalogue import Catalogue
from nuntwist.model.database import TOKEN_KEY

if TYPE_CHECKING:
    # The file stores need Unix, and `nun-db init`, `types` and `apply` also run on Windows.
    from nuntwist.features.files.transfers import FileTransfers
    from nuntwist.model.access.tokens.secrets import ScryptSecrets

MAX_WAITING: Final = 10_000
"""The maximum number of pending requests of one session."""
_OTHER_METHODS: Final = ("get", "schedule_job", "cancel_job")
"""The methods that code inside the process has in addition to those that REST offers."""


@dataclass(eq=False)
class LocalRequests(FeaturePart):
    """Runs requests from inside the process. Requests that have the same database,
    ``charged_address`` and job (see :meth:`run`) share a session while any of them is pending, so
    they run in order.

    :param longest: the maximum size of a request, in bytes.
    """

    open_session: Callable[[], NodeSession]
    catalogue: Catalogue
    node_state: NodeState
    registry: Registry
    longest: int
    files: FileTransfers
    secrets: ScryptSecrets
    _sessions: dict[tuple[bytes, str, JobRun | None], NodeSession] = field(default_factory=dict)
    _has_stopped: bool = False

    def parse(self, name: str, params: bytes) -> Call:
        """Build the call for a JSON-dialect method; raise CommandError if it is invalid."""
        method = self.registry.methods.get(name)
        if method is None or not (method.over_http or name in _OTHER_METHODS):
            raise CommandError(f"there is no method {name!r} inside the process".encode())
        if len(params) > self.longest:
            text = b"request too long: the limit is %d bytes" % self.longest
            raise CommandError(text, ErrorKind.TOO_LARGE)
        return call_of(method, params, self.registry.commands)

    async def run(
        self, name: bytes, call: Call, charged_address: str = "", job_run: JobRun | None = None
    ) -> Any:
        """Run a call in a database, and return its result; raise CommandError if it fails.

        :param charged_address: the IP address whose ``growth`` limit (on added data) is charged for
            the call's writes; empty for none.
        :param job_run: the run of a job that makes the call.
        """
        database = self.catalogue.by_name.get(name)
        if self._has_stopped:
            raise CommandError(NOT_RUNNING)
        if database is None and call.operation != "create_db":
            is_starting = self.node_state.is_starting
            raise CommandError(self.node_state.stale_error if is_starting else NO_SUCH_DATABASE)
        caller = name, charged_address, job_run
        session = self._sessions.get(caller)
        if session is None:
            session = self._sessions[caller] = self.open_session()
            session.session.identity.act_for(charged_address, job_run)
        if len(session.unanswered) >= MAX_WAITING:
            raise CommandError(b"too many requests are pending", ErrorKind.RATE_LIMITED)
        if database is not None:
            session.select(database)

        def release(result: Any) -> Any:
            if not session.unanswered and self._sessions.get(caller) is session:
                self._sessions.pop(caller).end()
            return result

        # The caller may cancel this Deferred; the session is still released after the response.
        done: Deferred[Any] = Deferred()
        session.ask(call).addBoth(release).chainDeferred(done)
        try:
            return await done
        except CommandError as refusal:
            # This error means that the database was dropped while the request waited, so report
            # that.
            if refusal.error == NO_DATABASE:
                raise CommandError(NO_SUCH_DATABASE) from None
            raise

    async def has_other_token(self, name: bytes, token: bytes) -> bool:
        """Whether this node knows that a database has another token than the given one."""
        database = self.catalogue.by_name.get(name)
        stored = None if database is None else database.value(TOKEN_KEY)
        if not stored:
            return False
        try:
            return not await self.secrets.verify(token, stored)
        except CommandError:
            # Too many checks are waiting.
            return False

    async def move_chunk(self, name: bytes, request: ChunkRequest) -> ChunkResponse:
        """Store or read a chunk of a file of a database; raise CommandError if that fails."""
        database = self.catalogue.by_name.get(name)
        if self._has_stopped or database is None:
            raise CommandError(NOT_RUNNING if self._has_stopped else NO_SUCH_DATABASE)
        # The path begins with /v1/files/DATABASE/ID.
        file_id = request.path.partition("?")[0].split("/")[4]
        if request.data is not None:
            progress = await self.files.receive(database, file_id, request.offset, request.data)
            return ChunkResponse(*progress)
        data = await self.files.read(database, file_id, request.offset, request.length)
        return ChunkResponse(request.offset + len(data), data=data)

    @override
    def stop(self) -> None:
        """Refuse further requests, and fail the pending ones."""
        self._has_stopped = True
        for session in tuple(self._sessions.values()):
            session.end()
            session.flush()
