"""The memory limit: its default, the estimate of memory use, and what a full node refuses."""

import resource
from pathlib import Path

import pytest
from twisted.internet.defer import execute
from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.limits import INTERNAL_KEY_MEMORY, KEY_MEMORY, Limits
from nuntwist.config import NodeConfig
from nuntwist.model.database import SERVER_PREFIXES, SHARDS
from nuntwist.server.memory_budget import memory_budget
from nuntwist.server.memory_warning import CHECK_SECONDS, MemoryWarning
from nuntwist.storage.oplog.log import FileOplog
from nuntwist.storage.snapshots.stores.disk import DiskStorage
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.backups import archive_of, backup, restore
from tests.support.memory_nodes.json_node import kind
from tests.support.memory_nodes.rules import Site
from tests.support.memory_nodes.simulated_files import SimulatedFiles
from tests.support.memory_sets.forwarding_set import at, responses
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.memory_sets.sites import World

OK = "ok \n"
FULL = "error the memory of the node is full: remove keys, or raise NUN_MAX_MEMORY \n"
LIMIT = 50_000


def estimate(node: MemoryNode) -> int:
    """Return the node's estimate, after comparing it with a count of all entries."""
    catalogue = node.core.catalogue
    assert catalogue.memory.used == sum(
        len(entry.key)
        + len(entry.value or b"")
        + (INTERNAL_KEY_MEMORY if entry.key.startswith(SERVER_PREFIXES) else KEY_MEMORY)
        for database in catalogue.by_id.values()
        for shard in range(SHARDS)
        for entry in database.entries(shard)
    )
    return catalogue.memory.used


def fill(node: MemoryNode, room: int) -> None:
    size = LIMIT - room - estimate(node) - KEY_MEMORY - len("big")
    assert node.admin("use-db d t").ask(f"set big {'x' * size}") == OK


def node_with(room: int) -> MemoryNode:
    node = MemoryNode(limits=Limits(memory=LIMIT))
    node.admin("create-db d t", "create-db other t")
    fill(node, room)
    return node


@pytest.mark.parametrize("command", ["set {} 1", "set-safe {} 0 1", "increment {}"])
@pytest.mark.parametrize("watched", ["a", "unrelated"])
def test_all_databases_share_the_limit(command: str, watched: str) -> None:
    node = node_with(room=2 * (KEY_MEMORY + 2))
    node.admin("use-db other t", f"watch {watched}")
    client = node.admin("use-db other t")
    assert client.ask("\n".join(map(command.format, "abc"))) == OK + OK + FULL
    assert client.ask("set a 2\nset a 22") == OK + FULL
    assert estimate(node) == LIMIT
    metrics = node.monitoring.text().decode()
    assert "nuntwist_memory_refusals_total 2.0" in metrics
    assert f"nuntwist_data_memory_bytes {LIMIT}.0" in metrics
    assert client.ask("remove a\nset a 1\nset c 1") == OK + OK + FULL
    client.ask("drop-db d")
    assert estimate(node) < LIMIT / 10


def test_the_json_dialect_is_refused_only_if_a_request_adds_data() -> None:
    node = node_with(room=KEY_MEMORY + 2)
    page = node.page("d", "t")
    assert kind(page.call("set", key="a", value=1, ttl_ms=1000)) == "too_large"
    assert "version" in page.call("set", key="a", value=1)
    assert kind(page.call("set", key="a", value=11)) == "too_large"
    move = [{"op": "set", "key": "b", "value": 1}, {"op": "remove", "key": "a"}]
    assert "version" in page.call("transaction", operations=move)
    assert estimate(node) == LIMIT


def test_visitors_cannot_use_the_last_tenth_but_can_log_in_and_remove() -> None:
    rules = '[keys."k/{n}"]\nread = "signed-in"\nwrite = "signed-in"'
    site = Site(rules, MemoryNode(limits=Limits(memory=LIMIT)))
    fill(site.node, room=LIMIT // 10 + KEY_MEMORY + 4)
    visitor = site.visitor("ana")
    assert "version" in visitor.call("set", key="k/1", value=1)
    refusal = visitor.call("set", key="k/1", value=11)
    assert kind(refusal) == "too_large"
    assert "NUN_" not in refusal["message"]
    site.set({"k/2": "x" * 4500})
    assert site.visitor("bo", session="s").call("remove", key="k/1", once=1)["version"]
    assert estimate(site.node) > LIMIT


def test_the_log_warns_once_until_the_data_has_shrunk() -> None:
    node = node_with(room=LIMIT // 5)
    with capturedLogs() as events:
        MemoryWarning(node.clock, node.core.catalogue).startService()
        for percent in (85, 79, 81, 74, 79, 82, 83):
            node.admin("use-db d t", "remove big")
            fill(node, room=LIMIT * (100 - percent) // 100)
            node.clock.advance(CHECK_SECONDS)
    warnings = [text for text in map(formatEvent, events) if "NUN_MAX_MEMORY" in text]
    assert [text[:19] for text in warnings] == ["the data is at 80 %", "the data is at 82 %"]


def test_a_node_starts_above_its_limit_and_can_be_managed() -> None:
    disk = SimulatedFiles()
    before = MemoryNode(FileOplog(disk, 1, execute), DiskStorage(disk, execute))
    before.admin("create-db d t", "use-db d t", "set a 123", "snapshot true", "set b 1")
    with capturedLogs() as events:
        node = MemoryNode(FileOplog(disk, 1, execute), DiskStorage(disk, execute), Limits(memory=1))
    assert any("raise NUN_MAX_MEMORY" in formatEvent(event) for event in events)
    assert estimate(node) == estimate(before)
    admin = node.admin("use-db d t")
    assert admin.ask("set a 1\nset a 12") == OK + FULL
    for command in (
        "get a",
        "remove b",
        "create-user u p",
        "set-permissions u r *",
        "create-db e t",
    ):
        assert admin.ask(command).endswith(OK), command


@pytest.mark.parametrize("mode", ["force", "merge"])
def test_a_restore_that_cannot_fit_is_refused(mode: str) -> None:
    node = node_with(room=5000)
    admin = node.admin("use-db d t")
    too_large = archive_of("d", [("k", "x" * 5000, 0)])
    assert "NUN_MAX_MEMORY" in restore(admin, too_large, mode)[0]
    assert admin.ask("get big").startswith("value xxx")
    assert estimate(node) < LIMIT - 4000
    assert restore(admin, backup(node, "other"), mode)[-1] == "ok "
    assert estimate(node) < LIMIT


def test_secondaries_have_the_same_estimate_also_after_a_full_sync() -> None:
    nodes = MemorySet(limits=Limits(memory=LIMIT))
    nodes.run(2.0)
    nodes.nodes[1].admin("create-db d t")
    nodes.run(0.2)
    client = at(nodes, 2)
    assert responses(nodes, client, "set a 1") == OK
    assert nodes.nodes[3].admin().ask("full-sync") == OK
    nodes.run(2.0)
    assert responses(nodes, client, "set a 1234") == OK
    assert responses(nodes, client, f"set a {'x' * LIMIT}") == FULL
    nodes.run(1.0)
    assert len({estimate(node) for node in nodes.nodes.values()}) == 1


def test_a_full_site_accepts_the_writes_of_its_links() -> None:
    world = World()
    main = world.site("main")
    ship = world.site("ship", limits=Limits(memory=1))
    ship.link(main)
    main.do("set a 1")
    world.run()
    assert list(ship.values()) == ["a"]
    assert "NUN_MAX_MEMORY" in ship.ask("set b 1")


@pytest.mark.parametrize(
    ("line", "file"),
    [("0::/a/b", "a/memory.max"), ("4:memory:/docker/x", "memory/memory.limit_in_bytes")],
)
def test_the_budget_divides_what_an_empty_process_leaves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, file: str
) -> None:
    for name, text in {
        "proc/self/cgroup": line,
        "sys/fs/cgroup/a/b/memory.max": "max",
        f"sys/fs/cgroup/{file}": str(800 << 20),
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    limits = dict.fromkeys((resource.RLIMIT_DATA, resource.RLIMIT_AS), resource.RLIM_INFINITY)
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits[kind], limits[kind]))
    assert memory_budget(NodeConfig(), tmp_path).free == 700 << 20
    assert memory_budget(NodeConfig(), tmp_path, has_app_process=True).free == 600 << 20
    assert memory_budget(NodeConfig(workers=4), tmp_path).free == 100 << 20
    # The default never reaches 0, which would turn the limit off.
    assert memory_budget(NodeConfig(workers=8), tmp_path).data == 4 << 20
    assert memory_budget(NodeConfig(max_memory=0), tmp_path).data == 0
    limits[resource.RLIMIT_AS] = 830 << 20
    assert memory_budget(NodeConfig(workers=4), tmp_path).free == 80 << 20
    limits[resource.RLIMIT_DATA] = 210 << 20
    assert memory_budget(NodeConfig(workers=4), tmp_path).free == 60 << 20


V1_STATISTICS = "cache 1\nhierarchical_memory_limit {}\nhierarchical_memsw_limit 5\n"
V1_UNLIMITED = 9223372036854771712


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("proc/meminfo", "MemTotal:         524288 kB\nMemFree:            1024 kB\n"),
        ("sys/fs/cgroup/memory/memory.stat", V1_STATISTICS.format(512 << 20)),
        ("sys/fs/cgroup/memory/ecs/task/memory.stat", V1_STATISTICS.format(512 << 20)),
        ("sys/fs/cgroup/memory/memory.limit_in_bytes", f"{512 << 20}\n"),
    ],
)
def test_the_lowest_limit_counts_wherever_a_container_shows_it(
    tmp_path: Path, file: str, text: str
) -> None:
    files = {
        "proc/self/cgroup": "5:cpu:/other\n4:memory:/ecs/task\n0::/\n",
        "proc/meminfo": "MemTotal:       25165824 kB\n",
        "sys/fs/cgroup/memory.max": "max\n",
        "sys/fs/cgroup/memory/memory.limit_in_bytes": f"{V1_UNLIMITED}\n",
        "sys/fs/cgroup/memory/memory.stat": V1_STATISTICS.format(V1_UNLIMITED),
        file: text,
    }
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)
    assert memory_budget(NodeConfig(), tmp_path).total == 512 << 20
    assert memory_budget(NodeConfig(total_memory=1 << 30), tmp_path).total == 1 << 30
