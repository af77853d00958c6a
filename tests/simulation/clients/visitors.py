"""Clients whose rights come from rules, and the administrator who changes these rules.

Visitors add likes to posts, as keys that are permanent, have a TTL or are ephemeral. They also
grant and revoke each other's membership. Only a member may watch the secrets and increment its own
counter, so many numbered writes are refused. The key ``secrets/USER`` exists exactly while that
user is not a member, so it must never be sent to that user.
"""

from typing import Final, override

from nuntwist.client.errors import Forbidden, NuntwistError
from nuntwist.client.requests import PendingRequest, RequestKind
from nuntwist.client.values import Body, encode, parse
from nuntwist.testing import EPOCH_2026, PASSWORD, USER
from tests.simulation.clients.host import Host
from tests.simulation.clients.pages import Page
from tests.simulation.clients.views import View
from tests.simulation.cluster import Cluster
from tests.simulation.count_checks import COUNTED, rules_counting
from tests.support.memory_nodes.signed_tokens import signed

SECRETS: Final = "secrets/*"
POSTS: Final = 4
TOP: Final = {"pattern": "posts/*", "order_by": "total", "reverse": True, "limit": 2}


class RulesAdmin:
    """Sets the rules at the start, and switches between two versions of them every few seconds.

    :ivar changes: how many of these changes were acknowledged.
    """

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._rng = cluster.rng(f"client {number}")
        self._host = Host(cluster, number, self._rng, USER, lambda _: None, PASSWORD)
        self.changes = 0
        self._host.core.start()
        self._change()

    def _change(self) -> None:
        core, params = self._host.core, {"text": rules_counting(COUNTED[self.changes % 2])}
        self._timer = self._host.process.callLater(self._rng.uniform(1.0, 4.0), self._change)
        core.wait(
            lambda reply: core.submit(PendingRequest("set_rules", params, RequestKind.READ, reply)),
            5.0,
            self._on_response,
        )

    def _on_response(self, outcome: Body | NuntwistError) -> None:
        self.changes += isinstance(outcome, Body)

    def stop(self) -> None:
        """Stop changing the rules."""
        self._timer.cancel()
        self._host.core.close()


class Visitor(Page):
    """A simulated client of a signed-in visitor, whose rights come from the access rules.

    :ivar refused: how many of its writes the rules have refused.
    :ivar secrets_seen: how many keys ``secrets/USER`` of other users it has received.
    """

    live_queries = 0

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._name = str(number % cluster.plan.visitors)
        self._me = f"signed:{self._name}"
        self.refused = self.secrets_seen = 0
        super().__init__(cluster, number)

    @override
    def _choose_login(self) -> tuple[str, str]:
        return "", signed(sub=self._name, permissions=None, exp=EPOCH_2026 + 86_400)

    @override
    def _choose_keys(self) -> tuple[list[str], list[str]]:
        return ["posts/*", "likes/*", "count/*"], []

    @override
    def _begin(self) -> None:
        super()._begin()
        self._watch(View("posts/*", TOP))

    def _watch(self, view: View) -> None:
        self.views.append(view)
        self._core.subscribe(view)

    @override
    def _received(self, text: bytes) -> None:
        for entry in (parse(text).params or Body()).changes:
            if entry.key == f"secrets/{self._me}" and entry.value:
                self._fail("was sent a secret after its removal")
            self.secrets_seen += entry.key.startswith("secrets/")
        self.views = [
            view
            for view in self.views
            if not (view.pattern == SECRETS and isinstance(view.error, Forbidden))
        ]
        super()._received(text)

    @override
    def _check(self, view: View, position: str) -> None:
        super()._check(view, position)
        is_member = f"members/{self._me}" in (self._states.at(position) or {})
        if view.pattern == SECRETS and view.is_live and not is_member:
            self._fail("still watches the secrets after its removal")

    @override
    def _finished(self, number: int, is_presence: bool, outcome: Body | NuntwistError) -> None:
        if isinstance(outcome, Forbidden):
            # A refused write must never run, not even on a later primary. So remove a refused
            # increment from the number that the counter may reach.
            self.refused += 1
            self.session.increments -= self.session.writes.pop(number) == "increment"
        else:
            super()._finished(number, is_presence, outcome)

    def _post(self) -> None:
        key = f"posts/{self.rng.randrange(POSTS)}"
        if self.rng.random() < 0.1:
            self._write("remove", key=key)
        else:
            self._write("set", key=key, value={"total": 99, "by": self.session.last})

    def _like(self) -> None:
        rng = self.rng
        key = f"{rng.choice(COUNTED)}/{rng.randrange(POSTS)}/{self._me}"
        lifetime = rng.choice(({}, {"ephemeral": True}, {"ttl_ms": rng.randrange(50, 2000)}))
        if rng.random() < 0.4:
            self._write("remove", key=key)
        else:
            self._write("set", key=key, value=True, **lifetime)

    def _change_a_member(self) -> None:
        user = f"signed:{self.rng.randrange(self.plan.visitors)}"
        comes, goes = f"members/{user}", f"secrets/{user}"
        if self.rng.random() < 0.35:
            comes, goes = goes, comes
        operations = [
            {"op": "set", "key": comes, "value": encode(1)},
            {"op": "remove", "key": goes},
        ]
        self._write("transaction", operations=self.rng.sample(operations, 2))

    def _watch_secrets(self) -> None:
        if all(view.pattern != SECRETS for view in self.views):
            self._watch(View(SECRETS))

    _kinds = (
        _post,
        _like,
        _like,
        _like,
        _change_a_member,
        _watch_secrets,
        Page._increment,
        Page._increment,
    )
