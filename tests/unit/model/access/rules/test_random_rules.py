"""A node decides like a simple reference model, for random rules, users and operations.

The tests also check that no visitor is sent a key or value that it may not read at that moment.
"""

import json
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from nuntwist.core.sessions import watch_rights
from nuntwist.core.sessions.watch_guards import Guard
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.testing import PageConnection
from tests.support.memory_nodes.rules import Site, token_of
from tests.support.models.rules import Reference, Table, User

pytestmark = pytest.mark.many_cases

TEMPLATES = ("a/{x}", "ab/{x}", "b/{x}/{y}", "b/{x}", "m/{x}/{y}", "m/{x}/{y}/z")
"""Each trial uses only some of these templates, so some keys match no template."""
STEPS = 150
FOR_ALL = {
    "superusers": ["role m", "exists ab/{me}", "signed-in and open of a/{me} is true"],
    "banned": ["exists b/{me}", "open of ab/{me} is 1", "role m and exists m/{me}/*"],
}


def random_table(rng: random.Random, template: str) -> Table:
    terms = ["anyone"] * 6 + ["signed-in", "role m", "{x}", "exists a/{x}", "not exists a/{me}"]
    terms += ["exists m/{x}/{me}", "exists m/{me}/*", "not exists b/{x}/*", "exists ab/{me}"]
    terms += ["open of a/{x} is true", "open of ab/{me} is null", "by of b/{x} is {me}"]
    terms += ['open of ab/{x} is "true"', "open of b/{me} is true"]
    terms += ["{y}", "not exists ab/{y}"] * ("{y}" in template)
    table: Table = {"rate": "1000/second", "order_by": ["n"]}
    if rng.random() < 0.5:
        table["owner"] = "by"
    if rng.random() < 0.5:
        table["schema"] = {"type": "object", "properties": {"n": {"type": "number", "maximum": 8}}}
    if template[0] == "a" and rng.random() < 0.5:
        table["counts"] = {"total": rng.choice(("m/{x}/*", "b/{x}/*"))}
    for action in ("read", "list", "create", "update", "delete", "publish"):
        own = terms + ["owner"] * 4 * ("owner" in table and action in ("update", "delete"))
        sizes = rng.choice(((), (1,), (2,), (1, 1), (1, 2), (1, 1, 2)))
        if sizes:
            table[action] = [" and ".join(rng.sample(own, size)) for size in sizes]
    return table


def toml(value: Any) -> str:
    if not isinstance(value, dict):
        return json.dumps(value)
    return "{" + ", ".join(f'"{name}" = {toml(one)}' for name, one in value.items()) + "}"


def texts(value: Any) -> Iterator[str]:
    """Yield all strings of a message."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for one in value.values() if isinstance(value, dict) else value:
            yield from texts(one)


@dataclass
class Tab:
    """The connection of a visitor.

    :ivar watched: the keys and patterns that the visitor watches.
    :ivar queried: the patterns of the visitor's live queries and resumed watches, by the name of
        the subscription.
    :ivar copy: the values that the visitor has been sent.
    :ivar position: the last position that the visitor has been sent.
    """

    user: User
    page: PageConnection
    watched: set[str] = field(default_factory=set)
    queried: dict[str, str] = field(default_factory=dict)
    copy: dict[str, Any] = field(default_factory=dict)
    position: str = ""


class Trial:
    """A database with random rules, and its reference model.

    Each value contains its own key, so that a leaked value can be recognised.

    :ivar seen: how often each outcome has occurred.
    """

    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(seed)
        rules = {one: random_table(rng, one) for one in rng.sample(TEMPLATES, 4)}
        auth = 'auth.anonymous = "9/hour"\n' * (rng.random() < 0.7)
        for_all = {name: rng.sample(some, rng.randrange(3)) for name, some in FOR_ALL.items()}
        auth += "".join(f"auth.{name} = {toml(some)}\n" for name, some in for_all.items())
        self.site = Site(f"{auth}keys = {toml(rules)}")
        self.model = Reference(rules, auth=for_all)
        self.tabs = [self._login(token) for token in (token_of("ann"), token_of("bob", "m"), "")]
        names = [tab.user.name or "other" for tab in self.tabs]
        self.keys = sorted(
            {one.format(x=x, y=y) for one in TEMPLATES for x in names for y in names}
        )
        self.seen = Counter[str]()

    def _login(self, token: str) -> Tab:
        page = self.site.node.page()
        response = page.call("login", database="d", token=token)
        # Give the model the roles that the token contains, not those that the login reports. The
        # test then fails if the login drops a role.
        return Tab(User(response["user"], ("m",) * (response["user"] == "signed:bob")), page)

    def run(self) -> None:
        kinds = [self._write] * 6 + [self._get, self._watch, self._watch, self._publish]
        kinds += [self._change_field] * 2
        kinds.append(self._remove_matching)
        for _ in range(STEPS):
            act = self._expire if self.rng.random() < 0.02 else self.rng.choice(kinds)
            act(self.rng.choice(self.tabs))
            for tab in self.tabs:
                self._check_notifications(tab)
                self.seen.update(one for one in FOR_ALL if self.model.is_one_of(one, tab.user))
            entries = self.site.back_end.call("get", pattern="*")["entries"]
            found = {entry["key"]: entry["value"] for entry in entries if entry["key"][0] != "$"}
            assert found == self.model.values, "other values"

    def _key(self) -> str:
        is_old = self.model.values and self.rng.random() < 0.5
        return self.rng.choice(sorted(self.model.values) if is_old else self.keys)

    def _pattern(self) -> str:
        key = self._key()
        ends = [at + 1 for at, letter in enumerate(key) if letter == "/"]
        end = self.rng.choice([*ends, *ends, ends[-1] - 1, 1, self.rng.randrange(len(key))])
        return key if self.rng.random() < 0.25 else key[:end] + "*"

    def _call(self, tab: Tab, is_allowed: bool, method: str, **params: Any) -> Any:
        response = tab.page.call(method, **params)
        self._check_keys(tab, response)
        outcome = response["data"]["kind"] if "code" in response else "ok"
        assert outcome == ("ok" if is_allowed else "forbidden"), ("other outcome", params, response)
        self.seen[f"{method} {outcome}"] += 1
        return response

    def _check_keys(self, tab: Tab, message: Any) -> None:
        for key in set(texts(message)).intersection(self.keys):
            assert self.model.may(tab.user, "read", key), ("a leak", tab.user, key, message)

    def _check_notifications(self, tab: Tab) -> None:
        tab.page.messages()
        notifications, tab.page.notifications = tab.page.notifications, []
        # An ``ended`` notification only repeats the visitor's own patterns, so it leaks nothing.
        self._check_keys(
            tab,
            [notification for notification in notifications if notification["method"] != "ended"],
        )
        patterns = {pattern: pattern for pattern in tab.watched} | tab.queried
        forbidden = [
            name
            for name, pattern in patterns.items()
            if not self.model.may_watch(tab.user, pattern)
        ]
        ended = [
            name
            for notification in notifications
            if notification["method"] == "ended"
            for name in notification["params"]["patterns"]
        ]
        assert sorted(ended) == sorted(forbidden), ("other end", tab, notifications)
        for name in ended:
            tab.watched.discard(name)
            tab.queried.pop(name, None)
        for message in notifications:
            self.seen[message["method"]] += 1
            tab.position = message["params"].get("position", tab.position)
            for change in message["params"].get("changes", ()):
                tab.copy[change["key"]] = change.get("value")
        for pattern in tab.watched:
            assert self.model.shown(pattern).items() <= tab.copy.items(), ("other picture", pattern)

    def _random_write(self, key: str) -> Table:
        rng = self.rng
        op = rng.choice(("set", "set", "set", "merge", "remove", "remove", "check"))
        write: Table = {"op": op, "key": key}
        if op in ("set", "merge"):
            write["value"] = {"of": key, "n": rng.randrange(10)}
            if rng.random() < 0.8:
                # In a patch, null would remove the field.
                write["value"]["open"] = rng.choice(
                    (True, True, 1, "true", None)[: 4 + (op == "set")]
                )
            if rng.random() < 0.2:
                write["value"]["by"] = "signed:bob"
            if op == "set" and rng.random() < 0.15:
                write["ttl_ms"] = 500
        if op == "check" or (op == "set" and rng.random() < 0.25):
            write["if_exists"] = rng.random() < 0.5
        return write

    def _write(self, tab: Tab) -> None:
        user = None if self.rng.random() < 0.4 else tab.user
        keys = dict.fromkeys(self._key() for _ in range(self.rng.choice((1, 1, 1, 2, 3))))
        writes = [self._random_write(key) for key in keys]
        expected = self.model.refusals(user, writes)
        response = (tab.page if user else self.site.back_end).call("transaction", operations=writes)
        outcome = response["data"]["kind"] if "code" in response else "ok"
        if user and expected and not all(self.model.may(user, "read", key) for key in keys):
            # The node may return another error, so that the response reveals nothing about keys
            # that the user cannot read.
            expected |= {"forbidden", "invalid"}
            if len(keys) == 1:
                expected -= {"conflict", "not_found"}
                assert response.get("data", {}).get("action", "write") in ("write", "read"), (
                    response
                )
            else:
                expected |= self.model.refusals(None, writes)
        assert outcome in (expected or {"ok"}), ("other outcome", user, writes, response)
        if user:
            self._check_keys(tab, response)
            self.seen[f"write {outcome}"] += 1
        if not expected:
            self.model.apply(user, writes)

    def _change_field(self, tab: Tab) -> None:
        """Overwrite a key whose fields the rules may read to determine a user's rights."""
        key = f"{self.rng.choice(('a', 'ab', 'b'))}/{tab.user.name or 'other'}"
        value = {"of": key, "n": 0, "open": self.rng.choice((True, True, 1, "true", None))}
        writes = [{"op": "set", "key": key, "value": value}]
        assert "code" not in self.site.back_end.call("transaction", operations=writes)
        self.model.apply(None, writes)

    def _remove_matching(self, tab: Tab) -> None:
        pattern = self._pattern().removesuffix("*") + "*"
        if self.rng.random() < 0.5:
            # A random pattern is usually forbidden or matches at most one key. To test the removal
            # of several keys, try ten patterns and pick the allowed one with the most keys.
            tried = [self._pattern().removesuffix("*") + "*" for _ in range(10)]
            allowed = [one for one in tried if self.model.may_remove(tab.user, one)]
            pattern = max(allowed, key=lambda one: len(self.model.shown(one)), default=pattern)
        is_allowed, keys = self.model.may_remove(tab.user, pattern), self.model.shown(pattern)
        response = self._call(tab, is_allowed, "remove", pattern=pattern)
        if is_allowed:
            assert (response["removed"], response["more"]) == (len(keys), False), "other outcome"
            self.model.apply(tab.user, [{"op": "remove", "key": key} for key in keys])
            self.seen["removed several"] += len(keys) > 1

    def _expire(self, tab: Tab) -> None:
        self.site.node.clock.advance(0.7)
        self.model.apply(None, [{"op": "remove", "key": key} for key in self.model.mortal])

    def _get(self, tab: Tab) -> None:
        pattern = self._pattern()
        is_allowed, shown = self.model.may_watch(tab.user, pattern), self.model.shown(pattern)
        if not pattern.endswith("*"):
            response = self._call(tab, is_allowed, "get", key=pattern)
            assert not is_allowed or response.get("value") == shown.get(pattern)
            return
        listed = self._call(tab, is_allowed, "get", pattern=pattern)
        counted = self._call(tab, is_allowed, "get", pattern=pattern, count=True)
        if is_allowed:
            assert {one["key"]: one["value"] for one in listed["entries"]} == shown
            assert counted["count"] == len(shown)

    def _watch(self, tab: Tab) -> None:
        pattern, rng = self._pattern(), self.rng
        is_allowed = self.model.may_watch(tab.user, pattern)
        if pattern.endswith("/*") and rng.random() < 0.3:
            query = {"pattern": pattern, "order_by": "n", "limit": 2}
            response = self._call(tab, is_allowed, "watch", query=query)
            tab.queried |= {response["window"]: pattern} if is_allowed else {}
        elif tab.position and rng.random() < 0.3:
            # A resumed watch sends only what has changed, so the visitor's copy is not compared.
            self._call(tab, is_allowed, "watch", patterns=[pattern], since=tab.position)
            tab.queried |= {pattern: pattern} if is_allowed else {}
        elif pattern not in tab.queried:
            self._call(tab, is_allowed, "watch", patterns=[pattern])
            tab.watched |= {pattern} if is_allowed else set()

    def _publish(self, tab: Tab) -> None:
        key = self._key()
        self._call(tab, self.model.may(tab.user, "publish", key), "publish", key=key, value={})


def test_the_node_decides_like_the_reference_model() -> None:
    seen = Counter[str]()
    for seed in range(40):
        trial = Trial(seed)
        try:
            trial.run()
        except AssertionError as error:
            error.add_note(f"seed {seed}: {trial.model}")
            raise
        seen += trial.seen
    outcomes = [
        f"{a} {b}" for a in ("get", "watch", "publish", "write") for b in ("ok", "forbidden")
    ]
    outcomes += ["remove ok", "remove forbidden", "removed several", *FOR_ALL]
    for one in (*outcomes, "write conflict", "write invalid", "ended", "changes", "message"):
        assert seen[one] >= 5, (one, seen)


def overlook_fields(guard: Guard, key: bytes, old: object, new: object) -> None:
    if (old is None) != (new is None):
        guard._on_change(guard)


@pytest.mark.parametrize(
    ("place", "name", "fault", "failure"),
    [
        (Guard, "on_change", lambda *_: None, "a leak|other end"),
        (VisitorPolicy, "shows", lambda *_, **__: True, "a leak"),
        (VisitorPolicy, "_write_refusal", lambda *_: None, "other outcome|'write', 'read'"),
        (VisitorPolicy, "_finds", lambda *_: False, "other outcome|a leak"),
        (VisitorPolicy, "banning", lambda *_: None, "other outcome|a leak|other end"),
        (Guard, "on_change", overlook_fields, "a leak|other end"),
        (watch_rights, "_is_forbidden", lambda _: False, "other end"),
    ],
)
def test_the_comparison_with_the_model_finds_a_planted_fault(
    monkeypatch: pytest.MonkeyPatch, place: object, name: str, fault: object, failure: str
) -> None:
    monkeypatch.setattr(place, name, fault)
    with pytest.raises(AssertionError, match=failure):
        test_the_node_decides_like_the_reference_model()
