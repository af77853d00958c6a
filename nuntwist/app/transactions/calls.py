"""The operation ``call``, which runs a transaction of an application, and the built-in transactions
``schedule_job`` and ``cancel_job``."""

from collections.abc import Callable, Hashable, Mapping
from typing import Final

from msgspec import Raw, json, structs
from twisted.logger import Logger

from nuntwist.app.application import App
from nuntwist.app.transactions.fatal_calls import FatalCalls
from nuntwist.base.log_throttle import LogThrottle
from nuntwist.base.metrics import FunctionTotals
from nuntwist.core.operations.common import selected
from nuntwist.core.operations.writes.plan import Author
from nuntwist.core.protocol.calls.call import Needs, operation
from nuntwist.core.protocol.calls.results import Written
from nuntwist.core.sessions.session import Session
from nuntwist.errors import CommandError, Error, ErrorKind, UsageError, shorten, wrong_parameters
from nuntwist.features.jobs import records
from nuntwist.features.jobs.signatures.function import Function
from nuntwist.features.plugins.context.context import Context
from nuntwist.features.plugins.context.staged_writes import StagedWrites
from nuntwist.model.access.policy import UNRESTRICTED, Policy
from nuntwist.model.access.rules.definitions import KeyRule, Rate, Rules
from nuntwist.model.access.rules.value_checks import Meter
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy, rule_error
from nuntwist.model.json_values import to_text
from nuntwist.server.node import Node

SLOW_SECONDS: Final = 0.1
"""A function call that takes longer than this many seconds is logged as slow."""
_logger = Logger()


class TransactionRunner:
    """Runs the transactions of a node's applications.

    :ivar apps: the applications, by the name of their database.
    """

    def __init__(self, node: Node) -> None:
        self.apps: Mapping[bytes, App] = node.apps
        self.fatal_calls = FatalCalls()
        core = node.core
        self._reads = core.reads
        self._writer = core.writer
        self._calls = core.plugin_calls
        self._slow_log = LogThrottle()
        # Export zeros from the start, or Prometheus would miss the first error of each function.
        for database, app in self.apps.items():
            routes = [route.name for route in app.routes.values()]
            kinds = {
                "query": list(app.queries),
                "transaction": list(app.transactions),
                "job": list(app.jobs),
                "route": routes,
            }
            for kind, names in kinds.items():
                for name in names:
                    core.counters.functions[database, kind, name] = FunctionTotals()

    @operation(Needs.DATABASE, writes=True)
    def call(self, session: Session, name: bytes, value: bytes) -> Written | Error:
        """Run a transaction.

        :param value: its arguments, as a JSON object.
        :return: a result whose value, if it has one, is what the function has returned.
        """
        costs = self.admit(session, name, value)
        result = self._run(session, self._find(session, name.decode()), value)
        if isinstance(result, Error) and result.retry:
            # The client will retry this call, so refund its rate limits to charge it only once.
            for bucket, (rate, amount) in costs.items():
                self._writer.buckets.adjust(bucket, rate, -amount)
        return result

    def admit(
        self, session: Session, name: bytes, arguments: bytes
    ) -> dict[Hashable, tuple[Rate, int]]:
        """Check that a session may call a transaction or a query, and charge its rate limits.

        :return: the rate and the amount that each bucket was charged.
        :raise CommandError: if the call is forbidden, or exceeds a limit.
        """
        policy = session.identity.policy
        rule = check_may_call(policy, name)
        if rule is None:
            return {}
        assert isinstance(policy, VisitorPolicy)
        maximum = min(rule.max_bytes, policy.rules.upload.amount)
        costs = self._writer.buckets.spend_call(policy, rule, min(len(arguments), maximum))
        if len(arguments) > maximum:
            reason = f'the rules for "{rule.template.text}" allow {maximum} bytes of arguments'
            limit = "max_bytes" if maximum == rule.max_bytes else "[auth] upload"
            raise CommandError(rule_error(rule, "call", reason, ErrorKind.TOO_LARGE, limit))
        return costs

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def schedule_job(
        self, session: Session, name: bytes, value: bytes, after_ms: int, job_key: bytes | None
    ) -> Written | Error:
        """Store a job, as :meth:`Context.schedule` does, and return its id.

        :param value: its arguments, as a JSON object.
        """
        app = self.apps.get(selected(session).name)
        job = app.jobs.get(name.decode()) if app else None
        if job is None:
            return Error(ErrorKind.NOT_FOUND, b"the primary has no such job: " + shorten(name))
        if len(value) > records.MAX_ARGUMENT_BYTES:
            return records.ARGUMENTS_TOO_LONG

        def schedule(context: Context) -> str:
            # A route may pass on what a visitor has sent, so the limits for visitors apply to it.
            job.arguments.decode(value, is_limited=bool(session.identity.charged_address))
            arguments = json.decode(value, type=dict[str, Raw])
            key = None if job_key is None else job_key.decode()
            return context.schedule(job.name, arguments, after=after_ms / 1000, key=key)

        return self._run_built_in(session, f"schedule({job.name})", schedule)

    @operation(Needs.ADMIN | Needs.DATABASE, writes=True)
    def cancel_job(self, session: Session, job_key: bytes) -> Written | Error:
        """Remove a job, as :meth:`Context.cancel` does, and return whether there was one."""
        key = job_key.decode()
        return self._run_built_in(session, "cancel()", lambda context: context.cancel(key))

    def _run_built_in(
        self, session: Session, name: str, function: Callable[[Context], object]
    ) -> Written | Error:
        app = self.apps.get(selected(session).name)
        staged = StagedWrites(self._reads, session, Author.of(session))
        context = Context(
            self._reads, session, staged, self._writer.validators, jobs=app.jobs if app else {}
        )

        def invoke() -> object:
            try:
                return function(context)
            except UsageError as error:
                raise wrong_parameters(error.reason) from None

        # The check of a job's arguments can run the application's validators.
        returned = self._calls.call(name, invoke, kind="function")
        return staged.apply(self._writer, to_text(json.encode(returned)))

    def _find(self, session: Session, name: str) -> Function:
        app = self.apps.get(selected(session).name)
        if app is None:
            text = b"the primary has no functions for this database: start it with --app"
        elif name in app.transactions:
            return app.transactions[name]
        elif name in app.queries:
            text = b"%b is a query: use readCall (read_call, --read), or watch it" % name.encode()
        elif name in app.jobs:
            text = b"%b is a job: call a transaction that schedules it" % name.encode()
        else:
            text = b"there is no such function: " + shorten(name.encode())
        raise CommandError(text, ErrorKind.NOT_FOUND)

    def _run(self, session: Session, function: Function, arguments: bytes) -> Written | Error:
        began = self._reads.clock.seconds()
        author = structs.replace(
            Author.of(session),
            policy=UNRESTRICTED,
            # For a call by a visitor, discard the fields that the node maintains (such as the
            # owner) from written values. The function may store an object that the user has sent,
            # with a forged owner in it.
            sets_node_fields=not session.identity.principal.is_visitor,
        )
        staged = StagedWrites(self._reads, session, author)
        database = selected(session).name
        jobs = self.apps[database].jobs
        context = Context(self._reads, session, staged, self._writer.validators, jobs=jobs)
        self.fatal_calls.begin(database, function.name, arguments)
        try:
            returned = self._calls.call(
                function.name,
                _invoke,
                function,
                context,
                arguments,
                kind="function",
                database=database,
            )
            if isinstance(policy := session.identity.policy, VisitorPolicy):
                _check_schema_cost(policy.rules, staged)
            return staged.apply(self._writer, returned, is_counted=True)
        except CommandError as error:
            return staged.failure or error.error
        finally:
            self.fatal_calls.end()
            self._note_call(database, function, began)

    def _note_call(self, database: bytes, function: Function, began: float) -> None:
        now = self._reads.clock.seconds()
        self._calls.counters.note_call(database, "transaction", function.name, now - began)
        if now - began > SLOW_SECONDS and self._slow_log.add(now, function):
            _logger.warn(
                "the function {name} took {milliseconds} ms, while all clients waited; read fewer"
                " keys in it, or move its slow work to a job",
                name=function.name,
                milliseconds=round((now - began) * 1000),
            )


def check_may_call(policy: Policy, name: bytes) -> KeyRule | None:
    """Check the right to call a function, and return the rule that limits the caller, if any.

    :raise CommandError: if the call is forbidden.
    """
    if isinstance(policy, VisitorPolicy):
        return None if policy.principal.is_forced else policy.check_call(name)
    # A function may use all keys, so a client could bypass its permission list through it.
    if policy.text is not None:
        text = b"a client with a permission list cannot call functions"
        raise CommandError(text, ErrorKind.FORBIDDEN)
    return None


def _check_schema_cost(rules: Rules, staged: StagedWrites) -> None:
    """Raise CommandError if validating the values that a call writes against their schemas would
    take too long. The values may come straight from the arguments of an untrusted visitor."""
    meter = Meter()
    for key, write in staged.writes.items():
        if write.value is not None and (rule := rules.of_key(key)) and rule.schema is not None:
            meter.add_work(rule, write.value, "write")


def _invoke(function: Function, context: Context, arguments: bytes) -> bytes | None:
    """Call an application's function, and return its result in the form in which values are stored.
    Decoding and encoding are done here, so that they get the same time limit and error handling:
    they can run the application's code too, such as a ``__post_init__``."""
    decoded = function.arguments.decode(arguments, is_limited=context.principal.is_visitor)
    returned = function.function(context, **decoded)
    text = bytes(function.result.encode(returned))
    return None if text == b"null" else to_text(text)
