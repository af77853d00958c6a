"""The catch-ups of an audience share their encoding, and nobody gets a stale or forbidden value."""

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist.base.limits import Limits
from nuntwist.core.operations import watches
from nuntwist.core.sessions.watch_set import ReadScope
from nuntwist.core.watches import catch_up, chunk_cache, notifications, step_writer
from nuntwist.core.watches.chunk_cache import KEEP_SECONDS, ChunkCache
from nuntwist.core.watches.resume import position_of
from nuntwist.model.access.rules.visitor_policy import VisitorPolicy
from nuntwist.model.database import StoredDatabase
from nuntwist.testing import MemoryNode, PageConnection
from tests.support.cases import find_seed, seeds
from tests.support.inputs.compression import CompressedPage
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.busy_node import BusyClock, send
from tests.support.memory_nodes.json_node import seen
from tests.support.memory_nodes.rules import Site, token_of

RULES = """
[keys."rows/{id}"]
list = "anyone"

[keys."own/{user}/{id}"]
list = "{user}"
"""
ROWS = {f"rows/{number:03}": f"row {number} " * 100 for number in range(400)}


def write(site: Site, values: dict[str, Any], **options: Any) -> None:
    """Set keys in one transaction, and remove those whose value is None."""
    operations = [
        {"key": key, "value": value, **options} if value else {"op": "remove", "key": key}
        for key, value in values.items()
    ]
    assert "version" in site.back_end.call("transaction", operations=operations)


def watcher(site: Site, name: str, *patterns: str, since: str = "") -> PageConnection:
    page = site.visitor(name)
    assert "position" in page.call("watch", patterns=patterns or ["rows/*"], since=since)
    return page


def resume_reading(page: PageConnection) -> None:
    page.protocol.resumeProducing()
    page.node.settle()


@pytest.fixture
def site() -> Site:
    site = Site(RULES)
    write(site, ROWS)
    return site


@pytest.fixture
def encode(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Count the keys that catch-ups encode."""
    mock = Mock(wraps=chunk_cache.encode_change)
    monkeypatch.setattr(chunk_cache, "encode_change", mock)
    return mock


# -- what is shared ------------------------------------------------------------------------------


def test_a_second_page_loads_without_encoding_or_checking_a_key(
    site: Site, encode: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert seen(watcher(site, "ann")) == ROWS
    counters = site.node.core.counters
    chunks = counters.chunk_cache_misses
    encode.reset_mock()
    shows = Mock(return_value=True)
    monkeypatch.setattr(VisitorPolicy, "shows", shows)
    assert seen(watcher(site, "bob")) == ROWS
    assert (encode.call_count, shows.call_count) == (0, 0)
    assert (counters.chunk_cache_hits, counters.chunk_cache_misses) == (chunks, chunks)


def test_pages_that_load_in_several_batches_share_most_chunks(encode: Mock) -> None:
    site = Site(RULES)
    for batch in range(10):
        write(site, {f"rows/{batch}-{number:03}": "x" * 50 for number in range(500)})
    for number in range(5):
        assert len(seen(watcher(site, f"user{number}"))) == 5_000
    assert encode.call_count < 1.5 * 5_000


def test_chunks_have_4_to_32_kib(site: Site) -> None:
    page = site.visitor("ann")
    page.send('{"id": 1, "method": "watch", "params": {"patterns": ["rows/*"]}}')
    *chunks, _last_chunk, _response = map(len, page.received())
    assert len(set(chunks)) > 10
    assert all(4 << 10 <= size <= (32 << 10) + 100 for size in chunks)


@pytest.mark.parametrize(
    "patterns", [["own/signed:bob/*", "rows/*"], ["rows/1*", "rows/2*", "rows/3*"]]
)
def test_a_queue_that_begins_elsewhere_soon_meets_the_same_cuts(
    site: Site, encode: Mock, patterns: list[str]
) -> None:
    write(site, {"own/signed:bob/1": "private"})
    watcher(site, "ann")
    encode.reset_mock()
    assert len(seen(watcher(site, "bob", *patterns))) >= 300
    assert 0 < encode.call_count < 80


def test_pages_that_resume_share_the_changed_rows(site: Site, encode: Mock) -> None:
    position = site.visitor("ann").call("watch", patterns=[])["position"]
    changed = {key: value.upper() for key, value in list(ROWS.items())[::4]}
    write(site, changed)
    for name in ("ann", "bob", "cleo"):
        assert seen(watcher(site, name, since=position)) == changed
    assert encode.call_count < 1.2 * len(changed)


def test_slow_readers_share_the_changed_rows_and_their_list(site: Site, encode: Mock) -> None:
    pages = [watcher(site, f"user{number}") for number in range(5)]
    for page in pages:
        page.changes()
        page.protocol.pauseProducing()
    encode.reset_mock()
    subscriptions = site.node.core.pipeline.subscriptions
    before = subscriptions.total
    changed = {key: value.upper() for key, value in ROWS.items()}
    write(site, changed)
    assert 100 * len(ROWS) < subscriptions.total - before < 120 * len(ROWS)
    for page in pages:
        resume_reading(page)
        assert seen(page) == changed
    assert subscriptions.total == before
    assert encode.call_count < 1.2 * len(changed)


def test_a_small_watch_is_one_message_and_is_not_cached(site: Site) -> None:
    write(site, {"own/signed:ann/1": "short", "own/signed:ann/2": "short"})
    page = watcher(site, "ann", "own/signed:ann/*")
    assert (len(page.notifications), site.node.core.pipeline.changes.chunks.size) == (1, 0)


# -- what is not shared --------------------------------------------------------------------------


def test_a_key_has_expired_only_for_those_who_were_watching(site: Site) -> None:
    slow_reader = watcher(site, "ann")
    write(site, ROWS, ttl_ms=1_000)
    position = site.visitor("bob").call("watch", patterns=[])["position"]
    slow_reader.changes()
    slow_reader.protocol.pauseProducing()
    site.node.clock.advance(2.0)
    resumed = watcher(site, "bob", since=position)
    resume_reading(slow_reader)
    assert [change["reason"] for change in resumed.changes()] == ["removed"] * len(ROWS)
    assert [change["reason"] for change in slow_reader.changes()] == ["expired"] * len(ROWS)


def test_a_resumed_visitor_gets_only_what_its_own_patterns_match(site: Site) -> None:
    position = site.visitor("ann").call("watch", patterns=[])["position"]
    rows_of = {
        name: {f"own/signed:{name}/{n}": "x" * 200 for n in range(50)} for name in ("ann", "bob")
    }
    write(site, rows_of["ann"] | rows_of["bob"])
    for name, rows in rows_of.items():
        assert seen(watcher(site, name, f"own/signed:{name}/*", since=position)) == rows


# -- memory --------------------------------------------------------------------------------------


def test_a_resumed_user_gets_no_key_that_it_may_read_but_not_list(site: Site) -> None:
    admin = site.node.admin("use-db d t", "create-user part p")
    admin.send("set-permissions part r rows/*|l rows/1*")
    position = site.node.page("d", "p", user="part").call("watch", patterns=["rows/*"])["position"]
    changed = {key: "new" for key in ROWS if key < "rows/150"}
    write(site, changed)
    page = site.node.page("d", "p", user="part")
    assert not page.call("watch", patterns=["rows/*"], since=position).get("reset")
    assert seen(page) == {key: "new" for key in changed if key.startswith("rows/1")}


def test_a_full_cache_keeps_the_chunks_that_were_used_last() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(chunk_cache=300_000)))
    write(site, ROWS)
    watcher(site, "ann", "rows/0*", "rows/1*", "rows/2*")
    watcher(site, "bob", "rows/3*")
    counters = site.node.core.counters
    misses = counters.chunk_cache_misses
    watcher(site, "cleo", "rows/3*")
    assert counters.chunk_cache_misses == misses
    watcher(site, "dan", "rows/0*")
    assert counters.chunk_cache_misses > misses


def test_cached_chunks_are_sent_in_short_steps(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    watcher(site, "ann")
    send_keys = step_writer.StepWriter.send_keys
    step_keys = []

    def count_keys(writer: Any, queue: chunk_cache.KeyQueue) -> int:
        end = send_keys(writer, queue)
        step_keys.append(end - queue.start)
        return end

    monkeypatch.setattr(step_writer.StepWriter, "send_keys", count_keys)
    assert seen(watcher(site, "bob")) == ROWS
    assert 0 < max(step_keys) < len(ROWS) / 4


@pytest.mark.parametrize("limit", [0, 100_000])
def test_the_cache_stays_within_its_limit(limit: int) -> None:
    site = Site(RULES, MemoryNode(limits=Limits(chunk_cache=limit)))
    rows = ROWS | {"rows/large": "x" * 200_000}
    write(site, rows)
    for name in ("ann", "bob"):
        assert seen(watcher(site, name)) == rows
        assert limit / 4 <= site.node.core.pipeline.changes.chunks.size <= limit


def test_the_queues_of_a_burst_refuse_no_watch_and_are_released() -> None:
    site = Site(RULES, MemoryNode(limits=Limits(watch_total=48_000)))
    subscriptions = site.node.core.pipeline.subscriptions
    slow_readers = [watcher(site, name) for name in ("ann", "bob")]
    for page in slow_readers:
        page.protocol.pauseProducing()
    write(site, ROWS)
    assert subscriptions.total > 0.9 * subscriptions.limit
    assert seen(watcher(site, "cleo")) == ROWS
    for page in slow_readers:
        resume_reading(page)
        assert seen(page) == ROWS
    long_keys = [f"rows/{number}{'x' * 4_000}" for number in range(20)]
    assert site.visitor("dan").call("watch", patterns=long_keys)["data"]["kind"] == "too_large"


def test_a_busy_cache_is_emptied_within_a_minute(site: Site) -> None:
    counters = site.node.core.counters
    watcher(site, "ann").close()
    chunks = counters.chunk_cache_misses
    for _ in range(int(2 * KEEP_SECONDS / 10) + 1):
        site.node.clock.advance(10.0)
        watcher(site, "ann").close()
    assert counters.chunk_cache_misses == 3 * chunks
    site.node.clock.advance(60.0)
    assert site.node.core.pipeline.changes.chunks.size == 0


def test_a_stopped_node_has_no_timer_of_the_cache(site: Site) -> None:
    watcher(site, "ann")
    site.node.core.stop()
    assert not [timer for timer in site.node.timers() if "ChunkCache" in repr(timer.function)]


# -- a random model ------------------------------------------------------------------------------

KEYS = [
    *(f"rows/{number:02}" for number in range(60)),
    *(f"rows/{number:02}/draft" for number in range(0, 60, 7)),
    *(f"own/signed:{name}/{number}" for name in ("ann", "bob") for number in range(3)),
]
"""No rule matches a draft, so visitors do not see one."""


class Viewer:
    """A client that applies complete positions, and compares its view with the database.

    :param may_see: tells which keys its patterns match and its rights allow.
    """

    def __init__(
        self, login: dict[str, str], patterns: list[str], may_see: Callable[[str], bool]
    ) -> None:
        self._login = login
        self._patterns = patterns
        self._may_see = may_see
        self._view: dict[str, Any] = {}
        self._held: dict[str, Any] = {}
        self.position = ""
        self.page: PageConnection

    def connect(self, page: PageConnection) -> None:
        self.page = page
        self._held = {}
        assert "error" not in page.call("login", database="d", **self._login)
        send(page, "watch", patterns=self._patterns, since=self.position)

    def check(self, states: dict[str, dict[str, str]]) -> None:
        for message in self.page.messages():
            body = message.get("params") or message["result"]
            for change in body.get("changes", ()):
                assert self._may_see(change["key"]), "a forbidden key was sent"
                self._held[change["key"]] = change.get("value")
            if "position" not in body:
                continue
            merged = self._held if body.get("reset") else self._view | self._held
            self._view = {key: value for key, value in merged.items() if value}
            self._held = {}
            self.position = body["position"]
            state = states[self.position]
            wanted = {key: value for key, value in state.items() if self._may_see(key)}
            assert self._view == wanted, "a view differs from the database"


def visitor(name: str) -> Viewer:
    def may_see(key: str) -> bool:
        return key.startswith(("rows/", f"own/signed:{name}/")) and not key.endswith("/draft")

    return Viewer({"token": token_of(name)}, ["rows/*", f"own/signed:{name}/*"], may_see)


def viewers() -> list[Viewer]:
    readable = ("rows/0", "rows/1", "rows/3")
    return [
        *map(visitor, ("ann", "ann", "bob", "bob", "cleo")),
        Viewer({"token": "t"}, ["rows/*"], lambda key: key.startswith("rows/")),
        Viewer({"token": "t"}, ["*"], lambda key: True),
        Viewer({"user": "part", "token": "p"}, ["rows/*"], lambda key: key.startswith(readable)),
    ]


def record_states(patch: pytest.MonkeyPatch, node: MemoryNode) -> dict[str, dict[str, str]]:
    """Return a dictionary that gets the state of the database at each position that is sent."""
    states = {}

    def recording(*arguments: Any) -> bytes:
        position = position_of(*arguments)
        database = node.core.catalogue.by_name[b"d"]
        entries = filter(None, (database.find(key.encode()) for key in KEYS))
        state = {entry.key.decode(): entry.value.decode() for entry in entries if entry.value}
        states[position.decode()] = state
        return position

    for module in (notifications, watches):
        patch.setattr(module, "position_of", recording)
    return states


def run_model(patch: pytest.MonkeyPatch, seed: int) -> None:
    sizes = {"MIN_CHUNK": 200, "MAX_CHUNK": 1_200, "CUT_DISTANCE": 400, "MIN_SHARED_CHECK": 2}
    for name, size in sizes.items():
        patch.setattr(chunk_cache, name, size)
    patch.setattr(catch_up, "STEP_BYTES", 600)
    patch.setattr(step_writer, "SHORT_REST", 100)
    rng = random.Random(seed)
    clock = BusyClock()
    site = Site(RULES, MemoryNode(clock=clock))
    node = site.node
    admin = node.admin("use-db d t", "create-user part p")
    admin.send("set-permissions part r rows/0*,rows/1*,rows/3*")
    states = record_states(patch, node)
    write(site, dict.fromkeys(KEYS, "first"))
    archive = backup(node, "d")
    audience = viewers()

    def connect(viewer: Viewer) -> None:
        viewer.connect(CompressedPage(node) if rng.random() < 0.7 else node.page())

    for viewer in audience:
        connect(viewer)
    for step in range(400):
        viewer = rng.choice(audience)
        action = rng.choice(["write", "write", "pause", "read", "read", "resume", "reload", "wait"])
        if step == 200:
            assert restore(admin, archive, "force")[0].startswith("restored")
            site.back_end = node.page("d", "t")
            for viewer in audience:
                viewer.page.close()
                connect(viewer)
        elif action == "write":
            keys = rng.sample(KEYS, rng.choice([1, 1, 3, 30]))
            lifetime = rng.choice([{}, {}, {"ttl_ms": 1_000}])
            operations = [
                {"key": key, "value": f"step {step}", **lifetime}
                if rng.random() < 0.9
                else {"op": "remove", "key": key}
                for key in keys
            ]
            send(site.back_end, "transaction", operations=operations)
        elif action == "pause":
            viewer.page.protocol.pauseProducing()
        elif action == "read":
            viewer.page.protocol.resumeProducing()
        elif action == "wait":
            clock.advance(0.2)
        else:
            viewer.page.close()
            viewer.position = viewer.position if action == "resume" else ""
            connect(viewer)
        # Run only a few steps, so that the next action meets unfinished catch-ups.
        for _ in range(rng.randrange(6)):
            clock.step(clock.now)
        for viewer in audience:
            viewer.check(states)
    for viewer in audience:
        viewer.page.protocol.resumeProducing()
    clock.advance(2.0)
    write(site, {"rows/00": "last"})
    for viewer in audience:
        viewer.check(states)
        assert states[viewer.position]["rows/00"] == "last"
    assert node.core.counters.chunk_cache_hits > 20
    assert node.core.pipeline.changes.catch_up.sessions == {}


@pytest.mark.parametrize("seed", seeds(8))
def test_each_view_is_the_database_at_its_position(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    run_model(monkeypatch, seed)


def skip_the_check_of_entries(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(StoredDatabase, "find_all", lambda database, keys: [None] * len(keys))


def share_checks_between_rights(patch: pytest.MonkeyPatch) -> None:
    shown = ChunkCache.shown

    def without_fingerprint(cache: ChunkCache, scope: ReadScope, keys: list[bytes]) -> list[bytes]:
        return shown(cache, replace(scope, fingerprint=b""), keys)

    patch.setattr(ChunkCache, "shown", without_fingerprint)


@pytest.mark.parametrize("plant_fault", [skip_the_check_of_entries, share_checks_between_rights])
def test_the_model_catches_a_cache_that_skips_a_check(
    plant_fault: Callable[[pytest.MonkeyPatch], None],
) -> None:
    def failure_of(seed: int) -> str | None:
        with pytest.MonkeyPatch.context() as patch:
            plant_fault(patch)
            try:
                run_model(patch, seed)
            except AssertionError as error:
                return str(error)
        return None

    find_seed(range(3), failure_of, "a view differs|a forbidden key")
