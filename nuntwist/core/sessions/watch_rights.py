"""Monitors the rights of visitors' watches, which depend on keys such as a membership.

A right is *held* if it has allowed a subscription, and *awaited* if it has refused a watch. For
both, guards (:mod:`nuntwist.core.sessions.watch_guards`) monitor the keys that the access rules
looked up. When one of these lookups has a different result, the session becomes *unchecked*, and
must be sent no changes until its rights have been checked again::

    write ──▶ suspect guard ──▶ unchecked session ──▶ a held right is lost, or
                                                      an awaited right is granted

Only the rights that depend on the written keys are checked, and one that has the same outcome as
before is merely monitored anew. :mod:`nuntwist.core.watches.notifications` notifies the client.
"""

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from nuntwist.base.client_memory import shrink_if_sparse
from nuntwist.core.sessions.session import Session
from nuntwist.core.sessions.watch_guards import Guard
from nuntwist.core.sessions.watch_memory import WatchMemory
from nuntwist.errors import CommandError, Error, ErrorKind
from nuntwist.model.access.policy import Action
from nuntwist.model.access.rules.lookups import Lookup
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.database import StoredDatabase

MAX_AWAITED: Final = 32
"""How many refused rights are monitored for one session. A further one replaces the oldest."""
GUARD: Final = 1_500
"""The estimated memory for monitoring one lookup, in bytes and without its key."""
SCANNED_PER_CHECK: Final = 10
"""Testing whether this many rights depend on a key takes about as long as checking one right."""


class WatchRight(NamedTuple):
    """What the access rules must allow for a watch.

    :ivar pattern: the key or pattern that the visitor must be allowed to list, if any.
    :ivar function: the query function that the visitor must be allowed to call, if any.
    """

    pattern: bytes | None
    function: bytes = b""


class _Decision(NamedTuple):
    """The outcome of checking a right.

    :ivar refusal: None if the right is allowed.
    :ivar looked_up: the lookups that have decided the outcome, with their results.
    """

    right: WatchRight
    database: StoredDatabase
    refusal: Error | None
    looked_up: dict[Lookup, bool]

    def depends_on(self, keys: set[bytes]) -> bool:
        return any(lookup.wanted in keys for lookup in self.looked_up)

    @property
    def size(self) -> int:
        """The bytes that monitoring takes. No subscription pays for an awaited right's pattern."""
        size = sum([GUARD + len(lookup.wanted) for lookup in self.looked_up])
        return size if self.refusal is None else size + len(self.right.pattern or b"")


@dataclass(slots=True)
class RightsReview:
    """What a new check of a session's rights has found.

    :ivar lost: the refusal of each subscription that is now forbidden, by its name.
    :ivar has_gained: whether an awaited right is now allowed.
    :ivar must_end_all: whether all watches of the session must end. That is so if a right cannot be
        checked now, as while the keys are being sorted, or if a forbidden watch is still loading.
    :ivar cost: the work that it took, counted in checks of one right.
    """

    lost: dict[bytes, Error] = field(default_factory=dict)
    has_gained: bool = False
    must_end_all: bool = False
    cost: int = 1


class WatchRights:
    """The held and awaited rights of all sessions of a node. A right that no key can change is not
    monitored.

    :ivar suspect_guards: the guards whose key was written in a way that may have changed a lookup.
    :ivar unchecked: the sessions for which a lookup has changed, each with the keys of these
        lookups. No right may be added for such a session before :meth:`review`, because the guards
        of these keys have already forgotten it.
    :ivar awaited: the awaited rights of each session that has any, oldest first.
    """

    def __init__(self, memory: WatchMemory) -> None:
        self._memory = memory
        self._guards: dict[tuple[StoredDatabase, bytes], Guard] = {}
        self._held: dict[Session, dict[bytes, _Decision]] = {}
        self.awaited: dict[Session, dict[WatchRight, _Decision]] = {}
        self.suspect_guards: dict[Guard, None] = {}
        self.unchecked: OrderedDict[Session, set[bytes]] = OrderedDict()

    def hold(self, session: Session, name: bytes, right: WatchRight) -> None:
        """Monitor the right that has just allowed the subscription ``name``.

        :raise CommandError: if the right is not allowed.
        """
        if name in self._held.get(session, ()) or (decision := _decide(session, right)) is None:
            return
        if decision.refusal is not None:
            raise CommandError(decision.refusal)
        self._hold(session, name, decision)

    def release(self, session: Session, name: bytes) -> None:
        """Stop monitoring the right of a subscription that ends."""
        held = self._held.get(session, {})
        if name not in held:
            return
        self._unguard(session, held.pop(name))
        shrink_if_sparse(held)
        if not held:
            del self._held[session]

    def await_right(self, session: Session, right: WatchRight) -> None:
        """Monitor a right that has just refused a watch."""
        decision = _decide(session, right)
        if decision is not None and _is_forbidden(decision):
            self._await(session, decision)

    def stop_awaiting(self, session: Session) -> None:
        """Stop monitoring all awaited rights of a session."""
        for decision in self.awaited.pop(session, {}).values():
            self._unguard(session, decision)

    def find_unchecked(self) -> None:
        """Add to ``unchecked`` the sessions for which a suspect guard finds a changed lookup."""
        while self.suspect_guards:
            guard, _ = self.suspect_guards.popitem()
            for sessions in guard.take_affected():
                for session in sessions:
                    self.unchecked.setdefault(session, set()).add(guard.wanted)

    def review(self, session: Session) -> RightsReview:
        """Check the rights of an unchecked session that depend on the changed keys. A lost right is
        awaited from now on, and the caller must end its subscription."""
        keys = self.unchecked.pop(session)
        all_held = self._held.get(session, {})
        held = {name: old.right for name, old in all_held.items() if old.depends_on(keys)}
        all_awaited = self.awaited.get(session, {})
        awaited = [right for right, old in all_awaited.items() if old.depends_on(keys)]
        review = RightsReview()
        review.cost += len(held) + len(awaited) + len(all_held) // SCANNED_PER_CHECK
        # Remove all of them first, so that no guard takes a new lookup for one that it forgot.
        for name in held:
            self.release(session, name)
        for right in awaited:
            self._forget(session, right)
        for right in awaited:
            decision = _decide(session, right)
            if decision is not None and _is_forbidden(decision):
                self._await(session, decision)
            else:
                # If the right cannot be checked now, the client finds out by watching again.
                review.has_gained = True
        for name, right in held.items():
            self._review_held(session, name, right, review)
        return review

    def _review_held(
        self, session: Session, name: bytes, right: WatchRight, review: RightsReview
    ) -> None:
        decision = _decide(session, right)
        if decision is None:
            review.must_end_all = True
        elif decision.refusal is None:
            self._hold(session, name, decision)
        elif _is_forbidden(decision) and name not in session.watches.loading:
            review.lost[name] = decision.refusal
            self._await(session, decision)
        else:
            review.must_end_all = True

    def _hold(self, session: Session, name: bytes, decision: _Decision) -> None:
        if decision.looked_up:
            self._held.setdefault(session, {})[name] = decision
            self._guard(session, decision)

    def _await(self, session: Session, decision: _Decision) -> None:
        # A right that is refused again becomes the newest.
        self._forget(session, decision.right)
        if not decision.looked_up:
            return
        awaited = self.awaited.setdefault(session, {})
        awaited[decision.right] = decision
        self._guard(session, decision)
        if len(awaited) > MAX_AWAITED:
            self._forget(session, next(iter(awaited)))

    def _forget(self, session: Session, right: WatchRight) -> None:
        awaited = self.awaited.get(session, {})
        if right not in awaited:
            return
        self._unguard(session, awaited.pop(right))
        if not awaited:
            del self.awaited[session]

    def _guard(self, session: Session, decision: _Decision) -> None:
        self._memory.charge(session, decision.size)
        for lookup, outcome in decision.looked_up.items():
            place = decision.database, lookup.wanted
            if place not in self._guards:
                self._guards[place] = Guard(*place, self.suspect_guards.setdefault)
            self._guards[place].add(session, lookup, outcome)

    def _unguard(self, session: Session, decision: _Decision) -> None:
        self._memory.charge(session, -decision.size)
        for lookup, outcome in decision.looked_up.items():
            place = decision.database, lookup.wanted
            if self._guards[place].remove(session, lookup, outcome):
                self.suspect_guards.pop(self._guards.pop(place), None)


def _decide(session: Session, right: WatchRight) -> _Decision | None:
    """Check a right; None if the session is not subject to the access rules."""
    policy = session.identity.policy
    if not isinstance(policy, VisitorPolicy):
        return None
    looked_up: dict[Lookup, bool] = {}
    refusal = None
    policy.looked_up = looked_up
    try:
        if right.function:
            policy.check_call(right.function)
        if right.pattern is not None:
            policy.check(Action.LIST, right.pattern)
    except CommandError as error:
        refusal = error.error
    finally:
        policy.looked_up = None
    return _Decision(right, policy.database, refusal, looked_up)


def _is_forbidden(decision: _Decision) -> bool:
    return decision.refusal is not None and decision.refusal.kind is ErrorKind.FORBIDDEN
