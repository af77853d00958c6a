"""Applies random writes to a node, and tracks the expected contents of its databases in a model."""

import json
import random
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from nuntwist.model.database import LIFETIME_PREFIX
from nuntwist.storage.archive_format import ArchiveReader, DatabaseHead
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.backups import backup, restore

RULES = """
[keys."posts/{id}"]
counts = { likes = "likes/{id}/*" }

[keys."likes/{id}/{name}"]
write = "anyone"
"""
Model = dict[str, dict[str, tuple[Any, int]]]
"""For each database and key: its value, and its expiry time in milliseconds or 0."""


def entries_of(archive: bytes) -> dict[str, dict[bytes, Any]]:
    """Return all entries of an archive, by database and key."""
    found: dict[str, dict[bytes, Any]] = {}
    reader = ArchiveReader("the archive")
    for piece in reader.feed(archive):
        if isinstance(piece, DatabaseHead):
            entries = found.setdefault(piece.name.decode(), {})
        elif isinstance(piece, list):
            entries.update((entry.key, entry) for entry in piece)
    reader.finish()
    return found


def model_of(archive: bytes) -> Model:
    """Convert an archive to a model, leaving out system keys and the admin database."""
    model: Model = {}
    for name, entries in entries_of(archive).items():
        model[name] = {}
        for key, entry in entries.items():
            if not key.startswith(b"$"):
                lifetime = entries.get(LIFETIME_PREFIX + key)
                fields = lifetime.value.split() if lifetime else None
                # A stored expiry time applies to only one version of its key. A restore in merge
                # mode can leave one behind for another version, which must be ignored.
                expires = int(fields[1]) if fields and int(fields[0]) == entry.version else 0
                model[name][key.decode()] = json.loads(entry.value), expires
    model.pop("$admin", None)
    return model


@dataclass
class Step:
    """The state after one action.

    :ivar is_atomic: whether the node went from the previous step's state to this one in a single
        atomic change.
    """

    index: int
    seconds: float
    model: Model
    backup: bytes
    is_atomic: bool


class History:
    """Runs random actions on a node and on the model, and keeps a :class:`Step` for each."""

    def __init__(self, node: MemoryNode, rng: random.Random) -> None:
        self.node = node
        self.rng = rng
        self.model: Model = {}
        self.steps: list[Step] = []

    def act(self) -> None:
        """Run one action, and then let ten seconds pass, in which keys may expire."""
        name = self.rng.choice("abc")
        action = self.rng.choice([self._transact] * 6 + [self._restore] * 2 + [self._drop])
        if name not in self.model:
            action = self._create
        action(name)
        self._record(is_atomic=action in (self._transact, self._drop))
        for _ in range(10):
            self.node.clock.advance(1)
        self._record(is_atomic=False)
        self.node.clock.advance(1)

    def _record(self, is_atomic: bool) -> None:
        self.node.settle()
        now = self.node.clock.wall()
        for keys in self.model.values():
            for key, (_, expires) in list(keys.items()):
                if 0 < expires <= now * 1000:
                    del keys[key]
            keys["posts/1"] = {"likes": sum(key.startswith("likes/") for key in keys)}, 0
        step = Step(
            index=self.node.oplog.last.index,
            seconds=now,
            model=deepcopy(self.model),
            backup=backup(self.node),
            is_atomic=is_atomic,
        )
        self.steps.append(step)

    def _create(self, name: str) -> None:
        self.node.admin(f"create-db {name} t")
        admin = self.node.page(name, PASSWORD, user=USER)
        assert admin.call("set_rules", text=RULES) == {}
        assert "version" in admin.call("set", key="posts/1", value={})
        self.model[name] = {}

    def _drop(self, name: str) -> None:
        self.node.admin(f"drop-db {name}")
        del self.model[name]

    def _restore(self, name: str) -> None:
        step = self.rng.choice([step for step in self.steps if name in step.model])
        mode = self.rng.choice(["force", "merge"])
        assert restore(self.node.admin(), step.backup, f"{mode} {name}")[-1] == "ok "
        remaining = self.model[name] if mode == "merge" else {}
        self.model[name] = remaining | step.model[name]
        for _ in range(11):
            self.node.clock.advance(1)

    def _transact(self, name: str) -> None:
        page = self.node.page(name, "t")
        keys = self.model[name]
        operations: list[dict[str, Any]] = [{"op": "increment", "key": "balance", "by": -1}]
        keys["balance"] = keys.get("balance", (0, 0))[0] - 1, 0
        for key in self.rng.sample(["k", "l", "likes/1/x", "likes/1/y", "likes/1/z"], 3):
            if self.rng.random() < 0.3:
                operations.append({"op": "remove", "key": key})
                keys.pop(key, None)
                continue
            value = self.rng.randrange(1000)
            operations.append({"op": "set", "key": key, "value": value})
            keys[key] = value, 0
            if self.rng.random() < 0.4:
                # Actions are 11 seconds apart, so the key expires between two of them.
                ttl = 5_000 + 11_000 * self.rng.randrange(8)
                operations[-1]["ttl_ms"] = ttl
                keys[key] = value, int(self.node.clock.wall() * 1000) + ttl
        assert "version" in page.call("transaction", operations=operations)
