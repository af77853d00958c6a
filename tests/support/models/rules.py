"""A reference implementation of the access rules, which shares no code with the node.

The rules are represented as their parsed TOML tables, and the database as a dictionary.
"""

import json
from dataclasses import dataclass, field
from typing import Any, NamedTuple

Table = dict[str, Any]


class User(NamedTuple):
    """A visitor to whom the access rules apply. ``name`` is None if the session has no user."""

    name: str | None
    roles: tuple[str, ...] = ()


@dataclass
class Reference:
    """A model of a database with access rules. A ``user`` of None stands for a client with the
    database's token, whose access is not restricted.

    :ivar mortal: the keys that have an expiry time.
    :ivar auth: the conditions of ``superusers`` and ``banned``.
    """

    rules: dict[str, Table]
    values: dict[str, Any] = field(default_factory=dict)
    mortal: set[str] = field(default_factory=set)
    auth: Table = field(default_factory=dict)

    def match(self, key: str) -> tuple[Table, dict[str, str]]:
        """Return the rule whose key template matches ``key``, and the values of the template's
        variables. Both are empty if no template matches."""
        for template, table in self.rules.items():
            if template.count("/") == key.count("/"):
                pairs = dict(zip(template.split("/"), key.split("/"), strict=True))
                if all(one[0] == "{" or one == other for one, other in pairs.items()):
                    return table, pairs
        return {}, {}

    def below(self, pattern: str) -> list[str]:
        """Return the existing keys that match a prefix pattern or an exact key."""
        if pattern.endswith("*"):
            return sorted(key for key in self.values if key.startswith(pattern[:-1]))
        return [pattern] if pattern in self.values else []

    def shown(self, pattern: str) -> dict[str, Any]:
        """Return the keys and values that a visitor receives for a pattern that it may read."""
        return {key: self.values[key] for key in self.below(pattern) if self.match(key)[0]}

    def _holds(self, term: str, user: User, known: dict[str, str], owns: bool) -> bool:
        if term == "anyone" or user.name is None:
            return term == "anyone"
        if term == "signed-in":
            return not user.name.startswith("anon:")
        if term == "owner":
            return owns
        if term.startswith("role "):
            return term.removeprefix("role ") in user.roles
        if term.startswith("{"):
            return known.get(term) == user.name
        if " of " in term:
            name, _, form, _, text = term.split()
            value = self.values.get(_filled(form, {**known, "{me}": user.name}), {})
            expected = user.name if text == "{me}" else json.loads(text)
            return name in value and json.dumps(value[name]) == json.dumps(expected)
        wanted = _filled(term.split()[-1], {**known, "{me}": user.name})
        return "{" not in wanted and bool(self.below(wanted)) != term.startswith("not ")

    def is_one_of(self, setting: str, user: User) -> bool:
        """Whether a user meets a condition of ``superusers`` or ``banned``."""
        return self._meets(self.auth.get(setting, []), user, {}, False)

    def _any(self, conditions: list[str], user: User, *facts: Any) -> bool:
        if self.is_one_of("banned", user):
            return False
        return self.is_one_of("superusers", user) or self._meets(conditions, user, *facts)

    def _meets(self, conditions: list[str], *facts: Any) -> bool:
        return any(
            all(self._holds(t, *facts) for t in condition.split(" and "))
            for condition in conditions
        )

    def may(self, user: User, action: str, key: str, is_new: bool = False) -> bool:
        """Whether the user may perform ``action`` on a key.

        :param is_new: whether the user is creating the key, and therefore counts as its owner.
        """
        table, known = self.match(key)
        conditions = table.get(action, []) + (table.get("list", []) if action == "read" else [])
        owns = is_new or self.values.get(key, {}).get("by") == user.name
        has_user = action == "read" or user.name is not None
        return bool(table) and has_user and self._any(conditions, user, known, owns)

    def may_remove(self, user: User, pattern: str) -> bool:
        """Whether all keys of a pattern may be removed by one call."""
        may_delete = user.name is not None and self.may_watch(user, pattern, "delete")
        return may_delete and self.may_watch(user, pattern)

    def may_watch(self, user: User, pattern: str, action: str = "list") -> bool:
        """Whether the user may read a key, or perform ``action`` on every key of a pattern."""
        if not pattern.endswith("*"):
            return self.may(user, "read" if action == "list" else action, pattern)
        *closed, begun = pattern[:-1].split("/")
        verdicts = []
        for template, table in self.rules.items():
            parts = template.split("/")
            known = dict(zip(parts, closed, strict=False))
            if len(parts) <= len(closed) or any(a[0] != "{" and a != b for a, b in known.items()):
                continue
            if parts[len(closed)].startswith(("{", begun)):
                verdicts.append(self._any(table.get(action, []), user, known, False))
        return bool(verdicts) and all(verdicts)

    def _counts(self, key: str) -> dict[str, int]:
        table, known = self.match(key)
        forms = table.get("counts", {})
        return {name: len(self.below(_filled(form, known))) for name, form in forms.items()}

    def _is_allowed(self, user: User, write: Table) -> bool:
        key, op = write["key"], write["op"]
        if op in ("remove", "check"):
            return self.may(user, "delete" if op == "remove" else "read", key)
        is_new = key not in self.values or write.get("if_exists") is False
        changes_lifetime = "ttl_ms" in write or (op == "set" and not is_new and key in self.mortal)
        return (
            self.may(user, "create" if is_new else "update", key)
            and (op != "merge" or self.may(user, "read", key))
            and (not changes_lifetime or self.may(user, "delete", key, is_new))
            and (key in self.values or not any(self._counts(key).values()))
        )

    def refusals(self, user: User | None, writes: list[Table]) -> set[str]:
        """Return the error kinds with which a transaction may fail; empty if it must succeed."""
        if user is not None and not all(self._is_allowed(user, one) for one in writes):
            return {"forbidden"}
        kinds = set()
        for write in writes:
            exists, table = write["key"] in self.values, self.match(write["key"])[0]
            if write.get("if_exists", exists) != exists:
                kinds.add("conflict")
            elif write["op"] == "merge" and not exists:
                kinds.add("not_found")
            elif "schema" in table and write.get("value", {}).get("n", 0) > 8:
                kinds.add("invalid")
        return kinds

    def apply(self, user: User | None, writes: list[Table]) -> None:
        """Apply the writes of a transaction."""
        for write in writes:
            key, op = write["key"], write["op"]
            if op in ("set", "remove"):
                self.mortal.discard(key)
            if op == "remove":
                self.values.pop(key, None)
            elif op != "check":
                old = self.values.get(key)
                value = self.values[key] = {
                    **(old if old and op == "merge" else {}),
                    **write["value"],
                }
                if "owner" in self.match(key)[0] and (user or "by" not in write["value"]):
                    value["by"] = old["by"] if old else user and user.name
                if "ttl_ms" in write:
                    self.mortal.add(key)
        for key, value in self.values.items():
            value.update(self._counts(key))


def _filled(form: str, known: dict[str, str]) -> str:
    return "/".join(known.get(part, part) for part in form.split("/"))
