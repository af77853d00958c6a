"""The ``Context`` through which a transaction or a plugin's command reads and writes keys."""

from collections import Counter
from collections.abc import Callable, Mapping
from secrets import token_hex
from typing import Any, Final, TypedDict, Unpack, override

from twisted.logger import Logger

from nuntwist.base.log_entry import LogEntry
from nuntwist.client import mistakes
from nuntwist.client.calls.arguments import check_fields, check_value
from nuntwist.client.calls.options import check_prefix, require_object
from nuntwist.client.values import encode
from nuntwist.client.values.unset import encode_patch
from nuntwist.core.operations import prefix_mistakes
from nuntwist.core.operations.wildcards import misplaced_pattern
from nuntwist.core.operations.writes.write_kinds import KINDS
from nuntwist.core.protocol.calls.requests import MAX_WRITES, JobWrite, StagedSet, Write
from nuntwist.errors import NOT_MET, CommandError, Error, ErrorKind, UsageError, naming_key
from nuntwist.features.jobs import records
from nuntwist.features.jobs.definitions import Job
from nuntwist.features.plugins.context.generated_keys import GENERATOR
from nuntwist.features.plugins.context.read_context import MAX_READS, ReadContext
from nuntwist.model.access.policy import Action, Principal
from nuntwist.model.jobs import Header, header_of
from nuntwist.model.json_values import key_of, version_of
from nuntwist.model.queries.query import Selection
lazy from nuntwist.core.operations.reads import Reads
lazy from nuntwist.core.operations.writes.validators import Validators
lazy from nuntwist.core.sessions.session import Session
lazy from nuntwist.features.plugins.context.staged_writes import StagedWrites

REPEAT_MS: Final = 100
"""The milliseconds after which a client should retry a call that failed because an index was still
being built."""
# The kind is RATE_LIMITED because clients retry such an error without reconnecting.
_BUILDING: Final = Error(
    ErrorKind.RATE_LIMITED,
    b"the node is building an index for a query of this function: try again soon",
    retry=True,
    details={"retry_after_ms": REPEAT_MS},
)
_logger = Logger()


class ContextConditions(TypedDict, total=False):
    """The conditions of a write, as in the Python client."""

    if_version: str
    if_exists: bool | None


class ContextSetOptions(ContextConditions, total=False):
    """The options of ``Context.set`` that can be passed only as keyword arguments."""

    ephemeral: bool | None
    owner: str


class ContextWriteOptions(ContextSetOptions, total=False):
    """The conditions and the lifetime of a write, as in the Python client."""

    ttl_ms: int | None
    keep_ttl: bool | None


class _WriteOf:
    """A context manager that names a key in the cause of a ``CommandError``. It is a class, because
    a generator would cost each write several times as much."""

    __slots__ = ("_key",)

    def __init__(self, key: bytes) -> None:
        self._key = key

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, exception: BaseException | None, _traceback: object) -> None:
        if isinstance(exception, CommandError):
            exception.error = naming_key(exception.error, self._key)


class Context(ReadContext):
    """The database and the caller, for one call of a transaction or of a plugin's command.

    The methods have the options of the Python client. They may use all keys, except in a plugin's
    command that is declared without ``trusted=True``, which has only its caller's rights. Their
    writes are applied atomically when the function returns. They raise ``TypeError`` for an unknown
    option, and ``nuntwist.errors.CommandError`` for a refusal, which the function should not catch.

    :ivar principal: the caller; see its ``name`` and ``admin``.
    :ivar now: the time of the call on the primary, in milliseconds since 1970.
    """

    def __init__(
        self,
        reads: Reads,
        session: Session,
        staged: StagedWrites,
        validators: Validators,
        jobs: Mapping[str, Job],
        is_command: bool = False,
    ) -> None:
        super().__init__(reads, session, staged)
        self.principal = session.identity.principal
        self._time = reads.clock.wall()
        self.now = int(self._time * 1000)
        # In a plugin's command, `get`, `set` and `remove` accept any amount of data, and a key that
        # ends in `*`, which a classic client can name.
        self._is_command = is_command
        self._validators = validators
        self._jobs = jobs
        # How many stored jobs this call adds for each address; negative if it removes them.
        self._added_jobs = Counter[str]()
        self._written_bytes = 0

    def set(
        self,
        key: str,
        value: object,
        ttl_ms: int | None = None,
        keep_ttl: bool | None = None,
        **others: Unpack[ContextSetOptions],
    ) -> None:
        """Set a key.

        :param ttl_ms: after how many milliseconds the key is removed.
        :param keep_ttl: whether the key keeps its current lifetime; otherwise it becomes permanent.
        :param others: the conditions, ``ephemeral``, and ``owner``: the id of the user who is to
            own the key, if its template has that setting.
        """
        name = key_of(key)
        options: Any = others
        if ttl_ms is not None:
            options["ttl_ms"] = ttl_ms
        if keep_ttl is not None:
            options["keep_ttl"] = keep_ttl
        with _WriteOf(name):
            if options:
                self._check_options(name, ContextWriteOptions, options)
            self._set(name, bytes(encode(value)), options, keep_ttl=bool(keep_ttl))
        self._staged.typed_reads.note_set(key, value)

    def add(
        self,
        prefix: str,
        value: object,
        *,
        ttl_ms: int | None = None,
        ephemeral: bool | None = None,
        owner: str | None = None,
    ) -> str:
        """Store a value under a new key that begins with ``prefix``, and return the key. The keys
        sort by time, also among those of the clients' ``add``. The options are those of ``set``."""
        check_value("prefix", str, prefix)
        check_prefix(prefix)
        key = GENERATOR.next(prefix, self.now)
        options: ContextSetOptions = {"ephemeral": ephemeral}
        if owner is not None:
            options["owner"] = owner
        self.set(key, value, ttl_ms, **options)
        if mistakes.is_enabled():
            prefix_mistakes.check_added_key(self._database, key_of(key), self.now)
        return key

    def merge(self, key: str, members: object, **options: Unpack[ContextWriteOptions]) -> None:
        """Merge fields into an existing object; a field set to None is removed."""
        name = key_of(key)
        with _WriteOf(name):
            self._check_options(name, ContextWriteOptions, options)
            patch = encode_patch(members)
            require_object("members", members, patch)
            compute = KINDS["merge"].compute
            assert compute is not None
            # Merge into the value as it was written, which may ask to keep the time of the last
            # update.
            earlier = self._staged.writes.get(name)
            current = self._read(name) if earlier is None else self._charged(earlier.value)
            merged = compute(current, Write("json", "merge", name, bytes(patch)))
            keep_ttl = options.get("keep_ttl") is not False
            self._set(name, merged, options, keep_ttl=keep_ttl, patch=bytes(patch))

    def remove(self, key: str, **options: Unpack[ContextConditions]) -> None:
        """Remove a key, if it exists."""
        name = self._single_key(key, instead="remove_matching")
        with _WriteOf(name):
            error = misplaced_pattern(self._database, name, is_removal=True)
            if error is not None and not self._is_command and name not in self._staged.writes:
                raise CommandError(error)
            self._check_options(name, ContextConditions, options)
            self._stage(Write("json", "remove", name))

    def remove_matching(self, pattern: str) -> int:
        """Remove all keys that match a pattern, including those that this call has set, and return
        how many were removed."""
        selection, names = self._scan(pattern, {}, MAX_WRITES + 1)
        keys = list(map(selection.sorted_index.key_of, names))
        self._charge_read(keys=len(keys) or 1)
        removed = sum(map(self._exists, keys))
        for key in keys:
            self._stage(Write("json", "remove", key))
        return removed

    def schedule(
        self,
        job: Callable[..., object] | str,
        args: Mapping[str, object] | None = None,
        *,
        after: float = 0,
        key: str | None = None,
    ) -> str:
        """Store a job with the writes of this call, and return its id. This counts as one write.

        :param job: a function that is declared with ``@app.job``, or its name.
        :param args: its arguments, which are checked against its type hints now.
        :param after: the seconds until it is due.
        :param key: a name for the job. An earlier job with the same key is removed, as by
            :meth:`cancel`. If that job is running, the new job waits for the run to end.
        :raise ValueError: if the application has no such job, an option is out of range, or a
            Pydantic model would be changed by being stored as JSON.
        """
        name = job if isinstance(job, str) else getattr(job, "__name__", "")
        if name not in self._jobs:
            raise UsageError("the job is not declared with @app.job", name or job)
        if not 0 <= after <= records.MAX_DELAY:
            raise UsageError("`after` takes seconds, from 0 to a hundred years")
        arguments = self._jobs[name].arguments.encode(
            {} if args is None else args, is_limited=self.principal.is_visitor
        )
        if len(arguments) > records.MAX_ARGUMENT_BYTES:
            self._staged.abort(records.ARGUMENTS_TOO_LONG)
        stored_key = records.new_key() if key is None else records.storage_key(key)
        nonce = "" if key is None else token_hex(8)
        charged_address = self._staged.author.charged_address
        header = Header(name=name, due=0, charged_address=charged_address, key=key, nonce=nonce)
        run = self._staged.job_run
        if run is not None and run.name == name:
            header = header.scheduled_by(run.job_id, run.interruptions, run.processes)
        value = header.due_in(after, self.now).encode(arguments)
        self._reserve_job(stored_key)
        self._stage(JobWrite(source="classic", kind="set", key=stored_key, value=value))
        return records.id_of(stored_key, header)

    def cancel(self, key: str) -> bool:
        """Remove the job that was scheduled with a key, and return whether there was one.

        If the job is running, that run continues, but the job is not attempted again.

        :raise ValueError: if the key is not a suitable string.
        """
        stored_key = records.storage_key(key)
        self._charge_read(keys=1)
        address = self._address_of_job(stored_key)
        if address is None:
            return False
        self._stage(JobWrite(source="classic", kind="remove", key=stored_key))
        self._added_jobs[address] -= 1
        return True

    def _reserve_job(self, stored_key: bytes) -> None:
        """Count a job towards the limits of the database and of the caller's address."""
        address = self._staged.author.charged_address
        replaced_address = self._address_of_job(stored_key)
        if replaced_address == address:
            return
        if replaced_address is not None:
            self._added_jobs[replaced_address] -= 1
        self._added_jobs[address] += 1
        jobs = self._database.jobs
        refusal = records.check_room(
            limit=self._reads.limits.jobs,
            stored=len(jobs) + self._added_jobs.total(),
            of_address=jobs.by_address[address] + self._added_jobs[address] if address else None,
        )
        if refusal is None:
            return
        if jobs.refusal_log.add(self._reads.clock.seconds()):
            _logger.warn(
                "new jobs of the database {name} are refused ({reason}); raise NUN_MAX_JOBS, or"
                " discard some with nun-db jobs",
                name=self._database.name.decode(),
                reason=refusal.text,
            )
        self._staged.abort(refusal)

    def _address_of_job(self, stored_key: bytes) -> str | None:
        """Return the address that has scheduled a job: empty for a back end, None without a job."""
        if (write := self._staged.writes.get(stored_key)) is not None:
            return None if write.value is None else self._staged.author.charged_address
        entry = self._database.jobs.get(stored_key)
        return None if entry is None else header_of(entry).charged_address

    def _exists(self, key: bytes) -> bool:
        if (write := self._staged.writes.get(key)) is not None:
            return write.value is not None
        self._policy.check(Action.READ, key)
        return self._reads.get(self._session, key) is not None

    @override
    def _caller(self, member: str) -> Principal:
        return self.principal

    @override
    def _scan(
        self, pattern: str, params: dict[str, Any], limit: int
    ) -> tuple[Selection, list[bytes]]:
        selection = self._select(pattern, params)
        if self._staged.writes:
            selection.sorted_index = self._staged.index_for(selection, self._validators)
        return selection, selection.names(limit) if limit else []

    @override
    def _find(self, key: bytes) -> LogEntry | None:
        return self._staged.find(key)

    def _select(self, pattern: str, params: dict[str, Any]) -> Selection:
        selection = self._find_index(pattern, params, keys_at_once=MAX_READS)
        if not isinstance(selection, Selection):
            # The index is built in the background. Ignore the failure of a build that exceeds a
            # limit, because the retry of this call gets the same error.
            selection.addErrback(lambda failure: failure.trap(CommandError))
            self._staged.abort(_BUILDING)
        # Hold back the response until clients may see all writes so far. Otherwise a read-only
        # command could reveal a write that may still be lost.
        self._session.output.depend_on(self._reads.journal.index)
        return selection

    def _check_options(self, key: bytes, described: type, options: Mapping[str, object]) -> None:
        """Validate the types of a write's options, and check its ``if_exists`` and ``if_version``.
        The ``Writer`` cannot check these conditions later, because it receives only the last write
        of each key."""
        check_fields(described, options, "this write")
        if (must_exist := options.get("if_exists")) is not None and must_exist != self._exists(key):
            raise CommandError(NOT_MET)
        if "if_version" in options:
            is_stored = key not in self._staged.writes and self._exists(key)
            entry = self._database.find(key) if is_stored else None
            if entry is None or version_of(entry).decode() != options["if_version"]:
                raise CommandError(NOT_MET)

    def _set(
        self,
        key: bytes,
        text: bytes,
        options: ContextWriteOptions,
        keep_ttl: bool,
        patch: bytes | None = None,
    ) -> None:
        if keep_ttl and self._policy.allows(Action.READ, key):
            keep_ttl = self._exists(key)
        write = StagedSet(
            source="json",
            kind="set",
            key=key,
            value=text,
            ttl_ms=options.get("ttl_ms"),
            ephemeral=bool(options.get("ephemeral")),
            keep_ttl=keep_ttl,
            owner=options.get("owner"),
            patch=patch,
            time=self._time,
        )
        self._stage(write)

    def _stage(self, write: Write) -> None:
        earlier = self._staged.writes.get(write.key)
        self._staged.add(write)
        self._written_bytes += len(write.value or b"")
        if earlier is not None:
            self._written_bytes -= len(earlier.value or b"")
        if len(self._staged.writes) > MAX_WRITES:
            self._exceed(f"write {MAX_WRITES:,} keys")
        if self._written_bytes > self._reads.limits.max_message_bytes and not self._is_command:
            self._exceed(f"write {self._reads.limits.max_message_bytes:,} bytes")
