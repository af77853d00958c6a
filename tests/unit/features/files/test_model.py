"""Compares the keys and the files of a replica set with a model, after each random step."""

import random
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from nuntwist.features.files.signing import receipt_of
from nuntwist.testing import PASSWORD, USER, Connection, MemoryNode
from tests.support.cases import seeds
from tests.support.memory_nodes.fake_node import Network, Run, run
from tests.support.memory_nodes.stored_files import RULES, content, objects
from tests.support.memory_sets.memory_set import MemorySet

__all__ = ["run"]

KEYS = [f"photos/{number}" for number in range(4)]
STEPS = 150


class File(NamedTuple):
    id: str
    name: str
    data: bytes

    @property
    def field(self) -> dict[str, object]:
        return {"id": self.id, "name": self.name, "size": len(self.data), "type": "text/plain"}


class World:
    """A replica set and its model. Each step changes both.

    :ivar fields: the value of each key, without the field ``file``.
    :ivar files: the file of each key that has one.
    """

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.nodes = MemorySet(seed=seed)
        self.store = self.nodes.nodes[1].node.files.store
        for member in self.nodes.nodes.values():
            member.node.files.store = self.store
        self.nodes.run(10)
        self.primary.admin("create-db d t")
        self.nodes.run(1)
        self.fields: dict[str, dict[str, int]] = {}
        self.files: dict[str, File] = {}
        self.saved = dict(self.fields), dict(self.files)
        self.allows_files = True
        self.call("set_rules", text=RULES)

    @property
    def primary(self) -> MemoryNode:
        return self.nodes.nodes[self.nodes.primary()]

    def wait_for(self, read: Callable[[], Any]) -> Any:
        for _ in range(1_000):
            if result := read():
                return result
            self.nodes.run(0.01)
        raise AssertionError("there is no response")

    def post(self, body: str) -> str:
        """Serve a request of the command line."""
        connection = Connection(self.primary, self.primary.site)
        head = f"POST / HTTP/1.1\r\nHost: localhost:3013\r\nContent-Length: {len(body)}"
        connection.deliver(f"{head}\r\n\r\n{body}".encode())
        response: bytes = self.wait_for(connection.taken)
        connection.close()
        return response.partition(b"\r\n\r\n")[2].decode()

    def call(self, method: str, succeeds: bool = True, **params: Any) -> Any:
        """Make a request on any member, and check whether it succeeds."""
        page = self.nodes.nodes[self.rng.choice(self.nodes.ids)].page("d", PASSWORD, user=USER)
        self.nodes.run(0.05)
        page.messages()
        if (result := page.call(method, **params)) is None:
            (response,) = self.wait_for(page.messages)
            result = response.get("result", response.get("error"))
        page.close()
        assert ("message" not in result) == succeeds, (method, params, result)
        return result

    def new_fields(self) -> dict[str, int]:
        return {self.rng.choice("abc"): self.rng.randrange(100)}

    def upload(self, key: str) -> None:
        data = self.rng.randbytes(self.rng.randrange(1, 20))
        ticket = self.call("upload", self.allows_files, key=key, size=len(data), type="text/plain")
        if not self.allows_files:
            return
        file_id = ticket["url"].partition("?")[0].rpartition("/")[2]
        self.store.append(b"d", file_id, 0, data, len(data))
        if self.rng.random() < 0.05:
            self.fail_over()
        receipt = receipt_of(self.primary.node.core.catalogue.by_name[b"d"], file_id)
        fields = self.new_fields()
        self.call("set", key=key, value={**fields, "file": {"receipt": receipt, "merge": True}})
        self.fields[key] = self.fields.get(key, {}) | fields
        self.files[key] = File(file_id, "file", data)

    def overwrite(self, key: str) -> None:
        self.call("set", key not in self.files, key=key, value={"file": None})
        self.fields[key] = self.new_fields()
        self.call("set", key=key, value=self.fields[key])

    def remove(self, key: str) -> None:
        self.call("remove", key=key)
        self.fields.pop(key, None)
        self.files.pop(key, None)

    def remove_file(self, key: str) -> None:
        self.call("merge", key in self.fields, key=key, value={"file": None})
        self.files.pop(key, None)

    def rename(self, key: str) -> None:
        if key in self.files:
            name = f"{self.rng.randrange(100)}.txt"
            self.call("merge", key=key, value={"file": {"name": name}})
            self.files[key] = self.files[key]._replace(name=name)

    def move(self, target: str) -> None:
        if not (sources := sorted(self.files.keys() - {target})):
            return
        source = self.rng.choice(sources)
        value = {**self.fields[source], "file": self.files[source].field}
        operations = [{"op": "set", "key": target, "value": value}, {"op": "remove", "key": source}]
        self.rng.shuffle(operations)
        self.call("transaction", self.allows_files, operations=operations)
        if self.allows_files:
            self.fields[target] = self.fields.pop(source)
            self.files[target] = self.files.pop(source)

    def swap(self) -> None:
        if len(self.files) < 2:
            return
        one, other = self.rng.sample(sorted(self.files), 2)
        swapped = {one: self.files[other], other: self.files[one]}
        operations = [
            {"op": "merge", "key": key, "value": {"file": {"id": file.id}}}
            for key, file in swapped.items()
        ]
        self.call("transaction", self.allows_files, operations=operations)
        if self.allows_files:
            self.files |= swapped

    def change_rules(self) -> None:
        self.allows_files = self.rng.random() < 0.7
        self.call("set_rules", text=RULES if self.allows_files else RULES.replace("file = {}", ""))

    def fail_over(self) -> None:
        self.nodes.run(0.1)
        old = self.nodes.primary()
        self.nodes.kill(old)
        self.nodes.run(5)
        self.nodes.restart(old)
        self.nodes.nodes[old].node.files.store = self.store
        self.nodes.run(5)

    def sweep(self, run: Run) -> None:
        succeed(run, "files purge -d d")
        assert objects(self.primary) == {file.id for file in self.files.values()}

    def back_up(self, run: Run) -> None:
        succeed(run, "backup --force saved")
        self.saved = dict(self.fields), dict(self.files)

    def restore(self, run: Run) -> None:
        fields, files = self.saved
        modes = {
            "--force": set(KEYS),
            "--merge": set(fields),
            "--merge --missing": fields.keys() - self.fields.keys(),
        }
        if fields:
            key = self.rng.choice(sorted(fields))
            modes[f"--merge --pattern {key}"] = {key}
        mode, restored = self.rng.choice(list(modes.items()))
        succeed(run, f"restore -d d {mode} saved")
        for key in restored:
            self.fields.pop(key, None)
            self.files.pop(key, None)
        left_alone = {file.id for file in self.files.values()}
        for key in restored & fields.keys():
            self.fields[key] = fields[key]
            if key in files and files[key].id not in left_alone:
                self.files[key] = files[key]

    def compare(self) -> None:
        self.nodes.run(0.3)
        for member in self.nodes.nodes.values():
            page = member.page("d", "t")
            for key in KEYS:
                value = page.call("get", key=key).get("value")
                field = value.pop("file", None) if value else None
                file = self.files.get(key)
                assert (value, field) == (self.fields.get(key), file and file.field), key
                assert page.call("file_url", key=key).get("file") == field
                assert content(member, key) == (file and file.data)
            page.close()


def succeed(run: Run, command: str) -> None:
    result = run("-h", "http://a", *command.split())
    assert result.status == 0, result.err


@pytest.fixture(params=seeds(4))
def world(request: pytest.FixtureRequest) -> World:
    return World(request.param)


@pytest.fixture
def net(world: World) -> Network:
    return Network(a=world.post)


def test_keys_and_files_follow_the_model(world: World, run: Run) -> None:
    rng = world.rng
    writes: list[Callable[[str], None]] = [world.overwrite, world.remove, world.remove_file]
    writes += [world.upload, world.move, world.rename] * 3
    world.overwrite(KEYS[0])
    world.back_up(run)
    for _ in range(STEPS):
        chance = rng.random()
        if chance < 0.6:
            rng.choice(writes)(rng.choice(KEYS))
        elif chance < 0.85:
            rng.choice([world.sweep, world.back_up, world.restore, world.restore])(run)
        else:
            rng.choice([world.swap, world.change_rules, world.fail_over])()
        world.compare()


@pytest.mark.parametrize("world", [0], indirect=True)
def test_a_merge_gives_back_a_file_that_a_later_key_releases(world: World, run: Run) -> None:
    world.upload(KEYS[0])
    world.upload(KEYS[1])
    world.back_up(run)
    world.swap()
    succeed(run, "restore -d d --merge saved")
    world.fields, world.files = world.saved
    world.compare()
