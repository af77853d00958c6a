"""The memory budget, and the tables that must not grow with visitors who have left."""

import re
import weakref
from dataclasses import replace

from twisted.logger import capturedLogs, formatEvent

from nuntwist.base.limits import KEY_MEMORY, VISITOR_PERCENT, Limits
from nuntwist.config import NodeConfig
from nuntwist.core.sessions.cpu_usage import REMEMBERED, CpuAccounts
from nuntwist.model.access.rules.definitions import Rate
from nuntwist.model.access.rules.rate_limits import TokenBuckets
from nuntwist.server.configured_limits import node_limits, policy_settings
from nuntwist.server.memory_budget import MemoryBudget, memory_budget, with_accounts_server
from nuntwist.settings import GIB, MIB
from nuntwist.testing import MemoryNode
from tests.support.documents import ROOT

POOLS = (
    "index_total",
    "watch_total",
    "output_total",
    "all_forward_bytes",
    "queued_writes",
    "resume_cache",
    "rate_buckets",
)


def of_serve(mebibytes: int, **settings: int) -> MemoryBudget:
    return of_domain(mebibytes, with_accounts_server("nothing"), **settings)


def of_domain(mebibytes: int, programs: str = "caddy,accounts", **settings: int) -> MemoryBudget:
    config = NodeConfig(total_memory=mebibytes * MIB, reserve_memory_for=programs, **settings)
    config = replace(config, accounts_proxy="on")
    return memory_budget(config, has_app_process=True)


def test_the_pools_fit_every_machine_and_hold_the_largest_request() -> None:
    for mebibytes in range(256, 10_000, 16):
        budget = of_serve(mebibytes)
        assert budget.excess == 0
        assert budget.buffers > NodeConfig().max_body


def test_only_a_small_machine_has_smaller_pools() -> None:
    large = of_serve(5 << 10)
    assert (large.connections, large.data) == (20_000, large.free // 2)
    assert (large.socket_unsent, large.socket_receive) == (0, 0)
    assert 0 < of_serve(256).socket_receive < of_serve(512).socket_receive
    for pool in POOLS:
        full_size = getattr(Limits(), pool)
        assert getattr(node_limits(NodeConfig(), large), pool) == full_size
        assert getattr(node_limits(NodeConfig(), of_serve(512)), pool) < full_size / 4


def test_a_machine_of_512_mib_caches_the_chunks_of_an_audience() -> None:
    bare_node = memory_budget(NodeConfig(total_memory=512 * MIB))
    for budget in (bare_node, of_serve(512)):
        assert node_limits(NodeConfig(), budget).chunk_cache == 8 * MIB
    assert of_serve(64 << 10).chunk_cache == Limits().chunk_cache


def test_explicit_settings_win_with_a_warning_if_they_do_not_fit() -> None:
    budget = of_serve(512, max_memory=GIB, max_connections=20_000)
    assert (budget.data, budget.connections, budget.sessions) == (GIB, 20_000, 256 * MIB)
    with capturedLogs() as events:
        of_serve(512).log()
        budget.log()
    assert ["exceed the memory" in formatEvent(event) for event in events] == [False, False, True]


def test_the_manual_has_the_limits_of_the_code() -> None:
    manual = (ROOT / "docs/operations/limits.md").read_text()
    budgets = [of_serve(mebibytes) for mebibytes in (256, 512, 2048)]
    for pool in ("data", "indexes", "sessions", "buffers", "loan"):
        assert " | ".join(f"{getattr(budget, pool) // MIB} MiB" for budget in budgets) in manual
    assert " | ".join(f"{budget.connections:,}" for budget in budgets) in manual
    with capturedLogs() as events:
        of_serve(512).log()
    assert formatEvent(events[0]) in manual


def test_the_keys_that_the_manual_plans_for_fill_three_quarters_of_the_limit() -> None:
    manual = (ROOT / "docs/operations/limits.md").read_text()
    (row,) = re.findall(r"(?m)^\| keys to plan for, .* 100 bytes together \|(.*)\|$", manual)
    planned = [int(cell.replace(",", "")) for cell in row.split("|")]
    fitting = [of_serve(mebibytes).data // (100 + KEY_MEMORY) for mebibytes in (256, 512, 2048)]
    for keys, limit in zip(planned, fitting, strict=True):
        assert 0.7 * limit <= keys <= 0.75 * limit
    refused_from = round(fitting[1] * VISITOR_PERCENT // 100, -4)
    assert f"On 512 MiB, that happens near {refused_from:,} keys" in manual
    assert f"{planned[1]:,} small keys" in (ROOT / "docs/operations/choose.md").read_text()


def test_an_upgrade_lowers_no_limit_for_data() -> None:
    """The numbers are the limits of 2.1.0, in bytes."""
    assert of_serve(256).data >= 23_674_880
    assert of_serve(512).data >= 101_662_720
    assert of_domain(512, NodeConfig().reserve_memory_for).data >= 121_159_680


def test_the_accounts_server_of_serve_is_added_to_a_reservation() -> None:
    assert of_domain(512, with_accounts_server("caddy")) == of_domain(512, "caddy,accounts")
    assert of_domain(512, "caddy").free > of_domain(512, "caddy,accounts").free


def test_explicit_limits_must_leave_room_for_a_burst_of_sign_ins() -> None:
    assert of_serve(512, max_memory=132 * MIB).excess == 0
    assert of_serve(512, max_memory=142 * MIB).excess > 0


def test_caddy_has_room_for_every_connection() -> None:
    for mebibytes in range(400, 12_000, 50):
        budget = of_domain(mebibytes)
        assert budget.excess == 0
        assert of_serve(mebibytes).free - budget.free > budget.connections * MIB // 4
    assert of_domain(64 << 10).free > 58 * GIB


def test_explicit_connections_count_with_their_memory_in_caddy() -> None:
    assert of_domain(470, max_connections=800).excess > 0
    assert of_domain(470, max_connections=800).data == of_domain(470).data
    assert of_domain(470, max_connections=250, max_memory=100 * MIB).excess == 0


def test_the_guide_to_a_domain_has_the_limits_of_the_code() -> None:
    guide = (ROOT / "docs/operations/domain.md").read_text()
    for programs in ("caddy", "caddy,accounts"):
        budgets = [of_domain(mebibytes, programs) for mebibytes in (470, 960, 1960, 3900)]
        assert " | ".join(f"{budget.connections:,}" for budget in budgets) in guide
        assert " | ".join(f"{budget.data // MIB} MiB" for budget in budgets) in guide


def test_token_buckets_are_dropped_only_when_they_are_full() -> None:
    clock = MemoryNode().clock
    buckets = TokenBuckets(clock, 1_000)
    rate = Rate(1, 10, "")
    for user in range(100):
        clock.advance(1)
        assert buckets.spend({user: (rate, 1)}) is None
    assert len(buckets._full_at) == 10
    assert buckets.wait(90, rate, 1) == 1_000


def test_a_crowd_displaces_neither_a_heavy_user_nor_a_connected_one() -> None:
    accounts = CpuAccounts()
    accounts.of("a", "heavy").add(1.0, now=0.0)
    connected = accounts.of("b", "connected")
    departed = weakref.ref(accounts.of("c", "departed"))
    for number in range(2 * REMEMBERED):
        accounts.of(str(number), "visitor").add(0.001, now=0.0)
    assert departed() is None
    assert accounts.of("a", "heavy").level == 0.0
    assert accounts.of("b", "connected") is connected
    assert accounts.of("b", "neighbour").address is connected.address


def test_only_the_smallest_machine_halves_its_output_and_none_loses_data_or_watches() -> None:
    def pools(budget: MemoryBudget) -> list[int]:
        limits = node_limits(NodeConfig(), budget)
        policy = policy_settings(NodeConfig(), budget, budget.connections)
        sizes = limits.memory, limits.watch_total, limits.output_total
        return [size // MIB for size in (*sizes, policy.input_total, policy.unread_total)]

    assert pools(of_serve(256)) == [22, 8, 4, 9, 4]
    assert pools(of_serve(512)) == [96, 18, 18, 9, 9]
    # A virtual machine of 512 MiB that also runs Caddy.
    assert pools(of_domain(470))[1:] == [8, 8, 9, 9]
