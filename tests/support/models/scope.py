"""A fake ``Scope``, which lets tests evaluate the ``require`` expressions of access rules without a
database."""

from typing import Any

from nuntwist.model.access.rules.expressions import MAX_STEPS, Scope


class PlainScope(Scope):
    """The data that a ``require`` expression sees when the key ``a/7`` is updated from ``old`` to
    ``new``, in a database that has no other key."""

    def __init__(self, old: Any, new: Any) -> None:
        self.key, self.action, self.me, self.now = b"a/7", "update", "signed:ann", 1_000
        self.steps, self._old, self._new = MAX_STEPS, old, new

    def old(self) -> Any:
        return self._old

    def roles(self) -> list[str]:
        return ["moderator"]

    def claims(self) -> Any:
        return {"name": "Ann"}

    def get(self, key: bytes) -> Any:
        return self._old if key == self.key else None

    def after(self, key: bytes) -> Any:
        return self._new if key == self.key else None

    def count(self, pattern: bytes) -> int:
        return int(pattern in (b"*", b"a/*"))
