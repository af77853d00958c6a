"""Databases with access rules on an in-memory node, and logins for their visitors."""

from typing import Any

from nuntwist.testing import PASSWORD, USER, MemoryNode, PageConnection
from tests.support.memory_nodes.signed_tokens import SECRET, signed

QA = """
[auth]
anonymous = "600/hour"

[keys."questions/{id}"]
list = "anyone"
create = "anyone"
update = ["owner", "role moderator"]
delete = ["owner", "role moderator"]
rate = "5/minute"
owner = "author"
created = "at"
counts = { votes = "votes/{id}/*" }
order_by = ["votes"]
schema.type = "object"
schema.required = ["text"]
schema.additionalProperties = false
schema.properties.text = { type = "string", maxLength = 280 }

[keys."votes/{question}/{user}"]
read = "{user}"
create = "{user} and exists questions/{question}"
delete = "{user}"
schema = { const = true }

[keys."online/{user}/{tab}"]
list = "anyone"
write = "{user}"
ephemeral = true
schema = { type = "string", maxLength = 40 }
"""
BOARDS = """
[auth]
anonymous = "600/hour"

[keys."invites/{by}/{board}/{code}"]
list = "{by}"
write = "{by}"

[keys."members/{by}/{board}/{user}/{code}"]
list = ["{by}", "{user}"]
create = "{user} and exists invites/{by}/{board}/{code} and not exists bans/{me}"
delete = ["{by}", "{user}"]

[keys."cards/{by}/{board}/{id}"]
list = ["{by}", "exists members/{by}/{board}/{me}/*"]
write = ["{by}", "exists members/{by}/{board}/{me}/*"]
publish = ["{by}", "exists members/{by}/{board}/{me}/*"]
order_by = ["at"]
"""
CHAT = """
[auth]
anonymous = "600/hour"

[keys."messages/{room}/{id}"]
list = "anyone"
write = "anyone"
owner = "author"
created = "at"
counts = { likes = "likes/{room}/{id}/*" }
order_by = ["at"]

[keys."likes/{room}/{id}/{name}"]
write = "anyone"
"""


class Site:
    """A node with the database ``d`` and the given rules.

    :ivar admin: a session that is logged in as the admin.
    :ivar back_end: a session that is logged in with the database's token.
    """

    def __init__(self, rules: str, node: MemoryNode | None = None) -> None:
        self.node = node or MemoryNode()
        self.node.admin("create-db d t", "use-db d t", f"set-signing-keys keep {SECRET}")
        self.admin = self.node.page("d", PASSWORD, user=USER)
        assert self.admin.call("set_rules", text=rules) == {}
        self.back_end = self.node.page("d", "t")

    def visitor(self, name: str, *roles: str, session: str = "") -> PageConnection:
        """Log in as the user ``signed:NAME``."""
        page = self.node.page()
        response = page.call("login", database="d", token=token_of(name, *roles), session=session)
        assert response["user"] == f"signed:{name}", response
        return page

    def value(self, key: str) -> Any:
        """Read a key with the database's token, which the access rules do not restrict."""
        return self.back_end.call("get", key=key).get("value")

    def set(self, values: dict[str, Any]) -> None:
        """Set keys with the database's token, which the access rules do not restrict."""
        for key, value in values.items():
            assert "version" in (response := self.back_end.call("set", key=key, value=value)), (
                response
            )


def site_with_functions(*, rules: str, code: str) -> Site:
    """Return a ``Site`` (a node with these rules) that runs the ``app`` defined in ``code``.

    :param code: the source text of a ``functions.py``.
    """
    names: dict[str, Any] = {}
    exec(code, names)
    app = names["app"]
    app.database = "d"
    return Site(rules, MemoryNode(plugins=[app]))


def token_of(name: str, *roles: str) -> str:
    """Return a signed token for a visitor, which is valid for one simulated day."""
    return signed(sub=name, permissions=None, roles=list(roles), exp=1_767_312_000)


def refused(response: Any) -> tuple[str, str | None, str]:
    """Return the error kind, the key template and the action from the error with which the access
    rules refused a request."""
    return response["data"]["kind"], response["data"]["template"], response["data"]["action"]
