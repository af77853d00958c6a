"""The reads that transactions and query functions have in common, and their limits."""

import builtins
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, NoReturn, Unpack, overload

from msgspec import Raw
lazy from twisted.internet.defer import Deferred

from nuntwist.base.log_entry import LogEntry
from nuntwist.client import mistakes
from nuntwist.client.calls.arguments import check_fields
from nuntwist.client.calls.options import Query, Range, comparable_options
from nuntwist.client.database import Entries
from nuntwist.client.values.sort_order import check_order
from nuntwist.core.operations import prefix_mistakes
from nuntwist.core.operations.wildcards import misplaced_pattern, refuse_inner_wildcard
from nuntwist.core.protocol.jsonrpc.queries import build_query, cursor_of
from nuntwist.errors import Error, ErrorKind, UsageError
from nuntwist.model.access.policy import Action, Principal
from nuntwist.model.access.rules.parser import rules_of
from nuntwist.model.json_values import check_length, completed_pattern, key_of, parsed, to_json
from nuntwist.model.queries.query import Selection
lazy from nuntwist.core.operations.reads import Reads
lazy from nuntwist.core.sessions.session import Session
lazy from nuntwist.features.plugins.context.staged_writes import RequiredAction, StagedWrites

MAX_READS: Final = 10_000
"""The maximum number of keys that one call may read. If a query needs an index that does not exist
yet and covers at most this many keys, the index is built during the call."""
MAX_READ_LINES: Final = 4
"""Limits the total size of the values that one call may read, as a multiple of the maximum size of
a request."""
_NO_FINAL_STAR: Final = 'a pattern must end in *, as in "posts/*"; for one key, use get or remove'
_FILE_REMEDIES: Final = {
    "file_url": "return the key for db.fileUrl(key) in the page, or use db.file_url in a route",
    "open_file": "use db.open_file in a job or a route",
    "upload": "use db.upload in the page, in a job or in a route",
}


class ReadContext:
    """The base of ``Context`` and ``QueryContext``. Use it as the type hint of a helper that both
    transactions and queries call.

    :ivar database: the name of the database.
    """

    _is_command = False
    _remedy = "use a limit, or leave the work to a job"

    def __init__(self, reads: Reads, session: Session, staged: StagedWrites) -> None:
        self._reads = reads
        self._session = session
        self._database = staged.database
        self._staged = staged
        self._policy = staged.author.policy
        self._read_keys = 0
        self._read_bytes = 0
        self.database = self._database.name.decode()

    # Type checkers must not see this method, or they would accept every attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            if name in _FILE_REMEDIES:
                raise UsageError(f"there is no `context.{name}`: {_FILE_REMEDIES[name]}")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    @cached_property
    def user(self) -> str | None:
        """The id of the calling visitor; None for the admin, the database's token and jobs."""
        principal = self._caller("user")
        return principal.name if principal.is_visitor else None

    @cached_property
    def roles(self) -> tuple[str, ...]:
        """Those roles of the calling visitor that the rules name."""
        return tuple(map(bytes.decode, self._caller("roles").roles))

    @cached_property
    def claims(self) -> Mapping[str, Any]:
        """The claims of the calling visitor's token, limited to those that ``[auth] claims`` in the
        rules lists. This is empty for anonymous users, and for callers that are not visitors, such
        as the admin."""
        claims: dict[str, Any] = parsed(self._caller("claims").claims or b"{}")
        return claims

    @overload
    def get(self, key: str, default: object = None) -> Any: ...

    @overload
    def get[T = Any](self, key: str, *, type: builtins.type[T]) -> T | None: ...

    @overload
    def get[T = Any](self, key: str, default: T, *, type: builtins.type[T]) -> T: ...

    def get(self, key: str, default: object = None, *, type: Any = None) -> Any:
        """Return the value of a key. The result reflects the earlier writes of this call.

        :param default: what is returned if the key does not exist.
        :param type: a dataclass, a struct or another type to decode the value into.
        """
        text = self._read(self._single_key(key, instead="query"))
        return default if text is None else self._staged.typed_reads.decode(key, Raw(text), type)

    def expires_at(self, key: str) -> int | None:
        """Return when a key expires, in milliseconds since 1970; None if it has no TTL or does not
        exist. The result reflects the earlier writes of this call."""
        name = self._single_key(key, instead="query")
        return None if self._read(name) is None else self._staged.expiry_of(name)

    def query[T = Any](
        self, pattern: str, *, type: builtins.type[T] | None = None, **options: Unpack[Query]
    ) -> Entries[T]:
        """Return the keys of a pattern with their values: all, or up to ``limit``.

        The result reflects the earlier writes of this call.
        """
        params = comparable_options(check_fields(Query, options, "query()")) if options else {}
        check_order(type, params.get("order_by"))
        limit = min(options.get("limit") or MAX_READS + 1, MAX_READS + 1)
        selection, names = self._scan(pattern, params, limit + 1)
        entries: Entries[T] = Entries()
        if len(names) > limit:
            names.pop()
            entries.next = cursor_of(selection.query, names[-1])
        self._charge_read(keys=len(names) or 1)
        for name in names:
            stored_key = selection.sorted_index.key_of(name)
            key = stored_key.decode("utf-8", "replace")
            if selection.is_level(name):
                entries.prefixes[key] = selection.count(name)
            elif (entry := self._find(stored_key)) is not None:
                text = entry.value or b""
                self._charge_read(size=len(text))
                entries[key] = (
                    parsed(text)
                    if type is None
                    else self._staged.typed_reads.decode(key, Raw(to_json(text)), type)
                )
        return entries

    def count(self, pattern: str, **options: Unpack[Range]) -> int:
        """Return the number of keys of a pattern, or of a range of them. This counts as one read.

        The result reflects the earlier writes of this call.
        """
        self._charge_read(keys=1)
        params = comparable_options(check_fields(Range, options, "count()")) if options else {}
        selection, _ = self._scan(pattern, params | {"count": True}, limit=0)
        return selection.count()

    def require(self, action: RequiredAction, key: str, *, conditions_only: bool = False) -> None:
        """Refuse the call unless the calling client could perform an action on a key directly.

        The check uses the caller's permission list or the conditions in the access rules, and sees
        the data as it was before the call. It cannot evaluate the expressions in the rules'
        ``require``, because they depend on a write.

        :param action: ``create`` also requires that the key is missing, and ``update`` that it
            exists. ``set`` is whichever of the two applies.
        :param conditions_only: confirms that the function itself checks what those expressions
            demand. A plugin's command does not need it.
        :raise ValueError: if the action is unknown, or if a function omits ``conditions_only``
            although the key's template has a requirement for the action.
        """
        if not self._is_command:
            self._charge_read(keys=1)
            if not conditions_only:
                self._refuse_requirements(action, key)
        self._staged.require(action, key)

    def _refuse_requirements(self, action: RequiredAction, key: str) -> None:
        # The outcome depends neither on the caller nor on the data, so any test finds the mistake.
        rules = rules_of(self._database)
        rule = None if rules is None else rules.of_key(key_of(key))
        actions = ("create", "update") if action == "set" else (action,)
        if rule is not None and not rule.requirements.keys().isdisjoint(actions):
            raise UsageError(
                f'context.require cannot evaluate the requirements of "{rule.template.text}" for'
                f" {action}: check them in the function, and pass conditions_only=True"
            )

    def _caller(self, member: str) -> Principal:
        """Return the caller, for the use of a public ``member`` of the context."""
        raise NotImplementedError

    def _scan(
        self, pattern: str, params: dict[str, Any], limit: int
    ) -> tuple[Selection, list[bytes]]:
        """Return the selection of a query, and its first ``limit`` rows; 0 stands for a count."""
        raise NotImplementedError

    def _find(self, key: bytes) -> LogEntry | None:
        return self._reads.get(self._session, key)

    def _find_index(
        self, pattern: str, params: dict[str, Any], keys_at_once: int | None
    ) -> Selection | Deferred[None]:
        if not pattern.endswith("*") and self._session.identity.principal.is_visitor:
            # The function may have put a secret into the pattern, so only the log shows it.
            raise UsageError(_NO_FINAL_STAR, f"{pattern} should be {completed_pattern(pattern)}")
        query = build_query(pattern, **params)
        check_length(self._reads.limits, query.pattern)
        self._policy.check(Action.LIST, query.pattern)
        if not self._is_command:
            refuse_inner_wildcard(self._database, self._policy, query.pattern)
        if mistakes.is_enabled():
            prefix_mistakes.check_pattern(self._database, query.pattern)
        return self._reads.indexes.select(
            self._session, self._database, query, policy=self._policy, keys_at_once=keys_at_once
        )

    def _single_key(self, key: str, instead: str) -> bytes:
        name = key_of(key)
        if not self._is_command and misplaced_pattern(self._database, name, is_removal=False):
            raise UsageError(f"the key is a pattern: use {instead}()", key)
        return name

    def _read(self, key: bytes) -> bytes | None:
        return self._charged(self._staged.text_of(key))

    def _charged(self, text: bytes | None) -> bytes | None:
        if not self._is_command:
            self._charge_read(keys=1, size=len(text or b""))
        return text

    def _charge_read(self, keys: int = 0, size: int = 0) -> None:
        self._read_keys += keys
        self._read_bytes += size
        if self._read_keys > MAX_READS:
            self._exceed(f"read {MAX_READS:,} keys")
        if self._read_bytes > (maximum := MAX_READ_LINES * self._reads.limits.max_message_bytes):
            self._exceed(f"read {maximum:,} bytes")

    def _exceed(self, limit: str) -> NoReturn:
        text = f"a function may {limit} in one call: {self._remedy}"
        self._staged.abort(Error(ErrorKind.TOO_LARGE, text.encode()))
