"""The pure parts of the benchmark suite: request encoding, statistics and the report."""

import itertools
import json
import math
import random
import re
import socket
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from benchmarks import __main__ as command_line
from benchmarks import run_k6
from benchmarks.cluster import failover, lag
from benchmarks.cluster.replication import with_wait
from benchmarks.cluster.sync import Probe
from benchmarks.harness import report, sets
from benchmarks.harness.bench import QUICK, Bench, Sample, Settings, alternate, side
from benchmarks.harness.figures import (
    TARGETS,
    Reach,
    Row,
    Side,
    Target,
    percentile,
    pool_rows,
    spread,
)
from benchmarks.harness.load import Channel, LoadError, Outcome, check
from benchmarks.harness.report import cells, goal, number, row_as_data, shares, steal_warning, table
from benchmarks.harness.section import Section
from benchmarks.harness.servers import Node, ServerError
from benchmarks.harness.wire import (
    PING,
    TEXT,
    NunTcp,
    NunWebSocket,
    Redis,
    Request,
    Ring,
    frame,
    key_of,
    random_gets,
    random_sets,
    resp,
    ring,
    sets_in_order,
    split_frames,
    value_of,
    words,
)
from benchmarks.web_pages import json_dialect, last_watcher
from nuntwist.core.protocol.compression import deflated_frame

KEY, VALUE = key_of(12345), value_of(7)


def unmask(data: bytes) -> tuple[int, bytes, bytes]:
    """Decode a masked frame, and return its first byte, its payload and the remaining data."""
    size, place = data[1] & 0x7F, 2
    if size == 126:
        size, place = int.from_bytes(data[2:4], "big"), 4
    mask, place = data[place : place + 4], place + 4
    payload = bytes(byte ^ mask[at % 4] for at, byte in enumerate(data[place : place + size]))
    return data[0], payload, data[place + size :]


class TestCommands:
    def test_keys_and_values_have_fixed_lengths(self) -> None:
        assert key_of(0) == b"key:000000000000"
        assert {len(key_of(at)) for at in (0, 99_999, 999_999)} == {16}
        assert {len(value_of(at)) for at in (0, 2**32)} == {20}

    def test_tcp_requests_predict_the_size_of_their_responses(self) -> None:
        tcp = NunTcp()
        assert tcp.set(KEY, VALUE) == Request(b"set %b %b\n" % (KEY, VALUE), 1, len(b"ok \n"))
        response = b"value %b\nok \n" % VALUE
        assert tcp.get(KEY) == Request(b"get %b\n" % KEY, response.count(b"\n"), len(response))
        assert tcp.ping() == Request(b"ping\n", 2, len(b"pong\nok \n"))

    def test_keys_requests_predict_the_size_of_their_responses(self) -> None:
        response = b"keys ,%b,%b\nok \n" % (KEY, KEY)
        everything = response.replace(b"\nok", b",$connections\nok")
        assert NunTcp().keys(b"", 2) == Request(b"keys\n", 2, len(everything))
        assert NunTcp().keys(b"key:", 2) == Request(b"keys key:*\n", 2, len(response))

    def test_redis_requests_predict_the_size_of_their_responses(self) -> None:
        redis = Redis()
        wanted = b"*3\r\n$3\r\nSET\r\n$16\r\n%b\r\n$20\r\n%b\r\n" % (KEY, VALUE)
        assert redis.set(KEY, VALUE) == Request(wanted, 1, len(b"+OK\r\n"))
        response = b"$20\r\n%b\r\n" % VALUE
        assert redis.get(KEY) == Request(resp(b"GET", KEY), 2, len(response))
        listed = b"*2\r\n" + 2 * (b"$16\r\n%b\r\n" % KEY)
        assert redis.keys(b"key:", 2) == Request(
            b"*2\r\n$4\r\nKEYS\r\n$5\r\nkey:*\r\n", listed.count(b"\n"), len(listed)
        )

    def test_websocket_requests_predict_the_size_of_their_responses(self) -> None:
        request = NunWebSocket(random.Random(1)).set(KEY, VALUE)
        assert unmask(request.data) == (0x81, b"set %b %b" % (KEY, VALUE), b"")
        assert (request.newlines, request.size) == (1, len(b"\x81\x04ok \n"))
        read = NunWebSocket(random.Random(1)).get(KEY)
        response = b"\x81\x1bvalue %b\n\x81\x04ok \n" % VALUE
        assert (read.newlines, read.size) == (response.count(b"\n"), len(response))


class TestFrames:
    @pytest.mark.parametrize("size", [0, 1, 3, 4, 5, 125, 126, 127, 1000, 65535])
    def test_a_masked_frame_round_trips(self, size: int) -> None:
        text = bytes(at % 251 for at in range(size))
        assert unmask(frame(text, b"\x01\x80\xff\x42")) == (0x81, text, b"")

    def test_every_frame_has_the_mask_bit_set(self) -> None:
        assert frame(b"a" * 10, b"mask")[1] == 0x80 | 10
        assert frame(b"a" * 200, b"mask")[1:4] == b"\xfe\x00\xc8"

    def test_a_frame_matches_the_example_in_rfc_6455(self) -> None:
        wanted = bytes.fromhex("818537fa213d7f9f4d5158")
        assert frame(b"Hello", bytes.fromhex("37fa213d")) == wanted


class TestRings:
    def test_each_batch_has_as_many_commands_as_the_pipeline_depth(self) -> None:
        created = sets_in_order(NunTcp(), 3, 10, 6)
        assert len(created.batches) == 2
        assert created.batches[1].splitlines() == [
            b"set %b %b" % (key_of(at), value_of(at)) for at in (13, 14, 15)
        ]
        assert (created.depth, created.newlines, created.size) == (3, 3, 12)

    def test_an_incomplete_last_batch_is_left_out(self) -> None:
        assert len(sets_in_order(NunTcp(), 4, 0, 11).batches) == 2

    def test_random_commands_stay_in_the_key_space_and_repeat_with_the_seed(self) -> None:
        allowed = {key_of(at) for at in range(5)}
        created = random_gets(NunTcp(), 2, 5, 100, random.Random(3))
        named = {line[4:] for batch in created.batches for line in batch.splitlines()}
        assert named == allowed
        assert created == random_gets(NunTcp(), 2, 5, 100, random.Random(3))
        one, two = (random_sets(Redis(), 2, 5, 100, random.Random(seed)) for seed in (1, 2))
        assert one.batches != two.batches

    @pytest.mark.parametrize(
        ("requests", "depth"),
        [([], 1), ([Request(b"a", 1, 1)], 2), ([Request(b"a", 1, 1), Request(b"b", 2, 1)], 1)],
    )
    def test_a_ring_needs_a_whole_batch_of_uniform_requests(
        self, requests: list[Request], depth: int
    ) -> None:
        with pytest.raises(ValueError, match="whole batch"):
            ring(requests, depth)


class TestFigures:
    @pytest.mark.parametrize(
        ("share", "wanted"), [(0.0, 1), (0.5, 50), (0.99, 99), (0.991, 100), (1.0, 100)]
    )
    def test_percentiles_use_the_nearest_rank(self, share: float, wanted: int) -> None:
        values = [float(at) for at in range(100, 0, -1)]
        assert percentile(values, share) == wanted

    def test_a_percentile_of_one_value_is_that_value_and_of_none_is_an_error(self) -> None:
        assert percentile([4.0], 0.5) == 4.0
        with pytest.raises(ValueError, match="no values"):
            percentile([], 0.5)

    def test_a_ratio_is_the_median_of_the_ratios_of_the_rounds(self) -> None:
        row = Row("set-1", "", "/s", Side([20.0, 25.0, 50.0]), Side([40.0, 100.0, 100.0]))
        assert row.ratio == 0.5

    @pytest.mark.parametrize(
        ("count", "ranks"),
        [(1, (1, 1)), (5, (1, 5)), (8, (1, 8)), (9, (2, 8)), (15, (4, 12)), (100, (40, 61))],
    )
    def test_the_spread_matches_the_tables_of_the_sign_test(
        self, count: int, ranks: tuple[int, int]
    ) -> None:
        assert spread(range(count, 0, -1)) == ranks

    @pytest.mark.parametrize(
        ("name", "met", "missed"),
        [
            ("set-1", 45.0, 44.9),
            ("patterns-latency", 130.0, 130.1),
            ("pause-load", 10.0, 10.1),
            ("delivery-1000-bulk", 50.0, 49.9),
        ],
    )
    @pytest.mark.parametrize(
        ("misses", "verdict"), [(3, "yes"), (4, "unclear"), (11, "unclear"), (12, "NO")]
    )
    def test_a_target_inside_the_spread_is_unclear(
        self, name: str, met: float, missed: float, misses: int, verdict: str
    ) -> None:
        ours = Side([missed] * misses + [met] * (15 - misses))
        assert Row(name, "", "ms", ours, Side([100.0] * 15)).reached == verdict

    @pytest.mark.parametrize(
        ("waits", "verdict"),
        [([5], "yes"), ([6], "unclear"), ([20] * 4, "unclear"), ([21], "NO"), ([11] * 5, "NO")],
    )
    def test_few_times_decide_only_a_distant_target(self, waits: list[float], verdict: str) -> None:
        assert Row("pause-load", "", "ms", Side(waits)).reached == verdict

    @pytest.mark.parametrize(("size", "verdict"), [(145, "yes"), (146, "NO")])
    def test_one_measurement_decides_a_size(self, size: float, verdict: str) -> None:
        assert Row("small-idle", "", "MiB", Side([size])).reached == verdict

    def test_the_rows_of_several_runs_are_pooled_by_name(self) -> None:
        first = Row("a", "", "s", Side([1, 2], cpu=0.5, notes={"count": 1}), Side([5, 6]))
        second = Row("a", "", "s", Side([3], cpu=1.0, notes={"count": 3}), Side([7]))
        other = Row("b", "", "s", Side([4]))
        both = Row("a", "", "s", Side([1, 2, 3], cpu=0.75, notes={"count": 2}), Side([5, 6, 7]))
        assert pool_rows([first, other, second]) == [both, other]

    def test_a_row_without_a_comparison_or_target_has_no_verdict(self) -> None:
        assert Row("set-1", "", "/s", Side([1.0])).reached is None
        assert Row("set-1", "", "/s", Side([1.0]), Side([0.0])).ratio is None
        assert Row("restart-killed", "", "s", Side([1.0]), Side([2.0])).reached is None

    def test_samples_are_summarised_by_their_medians(self) -> None:
        created = side([Sample(10.0, 0.9, 0.5), Sample(30.0, 1.0, 0.1), Sample(20.0, 0.95, 0.2)])
        assert (created.figure, created.cpu, created.generator) == (20.0, 0.95, 0.2)


class TestRuns:
    @staticmethod
    def bench(settings: Settings) -> Bench:
        engine: Any = None
        return Bench(Path("data"), Path("new"), engine, settings, None, True, print)

    def test_the_order_of_the_turns_is_reversed_after_each_round(self) -> None:
        turn = itertools.count().__next__
        assert alternate([turn, turn], 3) == [[0, 3, 4], [1, 2, 5]]

    @pytest.mark.parametrize(
        ("settings", "shares"),
        [(Settings(), [3] * 5), (Settings(runs=2), [8, 8]), (Settings(rounds=2), [1, 1])],
    )
    def test_the_rounds_are_divided_among_the_runs(
        self, settings: Settings, shares: list[int]
    ) -> None:
        def measure(bench: Bench) -> Iterator[Row]:
            yield Row("a", "", "s", Side([bench.settings.rounds]))

        rows = Section("", set(), measure).rows(self.bench(settings), None)
        assert [row.ours.figure for row in rows] == shares

    def test_whole_runs_alternate_with_an_earlier_revision(self) -> None:
        trees = []
        directories = set()

        def measure(bench: Bench) -> Iterator[Row]:
            trees.append(bench.tree.name)
            directories.add(bench.fresh_directory())
            yield Row("a", "", "s", Side([len(trees)]))

        rows = Section("", set(), measure, runs=2).rows(self.bench(Settings()), Path("old"))
        assert pool_rows(rows) == [Row("a", "", "s", Side([1, 4]), Side([2, 3]))]
        assert trees == ["new", "old", "old", "new"]
        assert len(directories) == 4


class TestCheck:
    channel = Channel(None, Ring([b"x"], 1, 1, 4))  # type: ignore[arg-type]  # never used

    def test_the_right_number_of_bytes_is_accepted(self) -> None:
        check([self.channel], Outcome(1.0, [3], [12], []))

    def test_an_error_among_the_responses_is_detected(self) -> None:
        received = len(b"ok \nok \nerror no \n")
        with pytest.raises(LoadError, match="instead of 12"):
            check([self.channel], Outcome(1.0, [3], [received], []))


class TestReport:
    rows = (
        Row("set-1", "TCP set", "/s", Side([90e3] * 5, 1.0, 0.4), Side([180e3] * 5, 0.99, 0.7)),
        Row("pause-load", "Longest wait", "ms", Side([22.34])),
    )

    def test_the_table_aligns_figures_ratios_and_verdicts(self) -> None:
        assert table(self.rows).splitlines() == [
            "| measure      | nuntwist |     Redis | ratio |       spread | rounds "
            "| to reach | reached "
            "| cpu % nuntwist/load | cpu % Redis/load |",
            "| ------------ | -------: | --------: | ----: | -----------: | -----: "
            "| -------: | ------: "
            "| ------------------: | ---------------: |",
            "| TCP set      | 90,000/s | 180,000/s |  0.50 | 0.50 to 0.50 |      5 "
            "|  >= 0.45 |     yes "
            "|              100/40 |            99/70 |",
            "| Longest wait |  22.3 ms |         - |       |              |      1 "
            "| <= 10 ms |      NO "
            "|                     |                  |",
        ]

    def test_a_ratio_that_misses_its_target_is_not_rounded_to_it(self) -> None:
        row = Row("patterns-latency", "", "ms", Side([1.3004] * 5), Side([1.0] * 5))
        assert cells(row, True)[3:8] == ["1.3004", "1.3004 to 1.3004", "5", "<= 1.30", "NO"]

    def test_an_absolute_target_adds_the_spread_of_the_result(self) -> None:
        row = Row("delivery-1000-bulk", "", "%", Side([40, 60]), Side([20, 20]))
        assert cells(row, True)[4:8] == ["2.00 to 3.00; 40 to 60 %", "2", ">= 50 %", "unclear"]

    def test_a_busy_host_is_reported(self) -> None:
        assert steal_warning(5.0, 100.0) == ""
        assert "steal time was 20 % of a core" in steal_warning(20.0, 100.0)

    def test_a_comparison_has_custom_column_names_and_no_targets(self) -> None:
        head = table(self.rows, ("this tree", "v0.1.0"), targets=False).splitlines()[0]
        assert "| this tree |" in head
        assert "v0.1.0" in head
        assert "reach" not in head

    @pytest.mark.parametrize(
        ("value", "text"),
        [(0.0123, "0.0123"), (12.34, "12.3"), (99.96, "100"), (345.6, "346"), (1234.5, "1,234")],
    )
    def test_numbers_are_rounded_by_their_magnitude(self, value: float, text: str) -> None:
        assert number(value) == text

    def test_targets_are_formatted_and_missing_figures_are_blank(self) -> None:
        assert goal(None, "ms") == ""
        # A ratio has no unit.
        assert goal(Target(Reach.TIMES, 5.0), "s") == "<= 5.00"
        assert goal(Target(Reach.AT_MOST, 5.0), "s") == "<= 5 s"
        assert shares(None) == ""
        assert shares(Side([1.0])) == ""

    def test_the_data_of_a_row_can_be_written_as_json(self) -> None:
        data = json.loads(json.dumps([row_as_data(row) for row in self.rows]))
        assert data[0]["ratio"] == 0.5
        assert data[0]["target"] == {"reach": "ratio", "value": 0.45}
        assert data[0]["reached"] == "yes"
        assert data[0]["ours"]["rounds"] == [90e3] * 5
        assert data[1]["baseline"] is None


class TestMethods:
    def test_the_method_is_the_docstring_of_the_module(self) -> None:
        section = Section("", set(), partial(last_watcher.run, earlier=None))
        assert section.method.startswith("Measures when the first and the last watcher")

    def test_functions_describe_a_section_in_markdown_and_without_their_fields(self) -> None:
        def first() -> None:
            """Measure ``get``.

            It is slow.

            :param earlier: a revision.
            """

        def second() -> None:
            """Measure more."""

        section = Section("", set(), last_watcher.run, described_by=[first, second])
        assert section.method == "Measure `get`.\n\nIt is slow.\n\nMeasure more."

    def test_each_section_has_its_own_method_without_markup_of_sphinx(self) -> None:
        methods = [section.method for section in command_line.sections(set())]
        assert all(methods)
        assert len(set(methods)) == len(methods)
        assert [text for text in methods if re.search(r"::$|:\w+:`", text, re.MULTILINE)] == []


class TestMissedTargets:
    def test_only_the_rows_that_miss_their_target_are_listed(self) -> None:
        rows = [
            Row("set-1", "Reached", "/s", Side([50.0] * 5), Side([100.0] * 5)),
            Row("set-16", "Slow", "/s", Side([50.0] * 5), Side([100.0] * 5)),
            Row("pause-load", "Unclear", "ms", Side([11.0])),
            Row("resume-first", "First state", "s", Side([1.0])),
            Row("resume-first-wait", "  longest wait", "ms", Side([23.0] * 5)),
        ]
        text = report.missed_targets({"One": rows[:3], "Two": rows[3:]})
        assert text.partition("\n|")[2].splitlines()[2:] == [
            "| One   |                      Slow |   0.50 |  >= 0.55 |",
            "| Two   | First state: longest wait |  23 ms | <= 20 ms |",
        ]

    def test_the_section_remains_when_no_target_is_missed(self) -> None:
        assert report.missed_targets({}) == "\n## Missed targets\n\nNo target is missed.\n"


class TestK6:
    @staticmethod
    def summary(**metrics: dict[str, float]) -> dict[str, Any]:
        good = {
            "changes": {"count": 4000, "rate": 1250.0},
            "checks": {"passes": 200, "fails": 0},
            "time_to_changed": {"avg": 1.5, "p(99)": 9.0},
        }
        return {"metrics": good | metrics}

    def test_cpu_time_is_divided_by_the_number_of_changes(self) -> None:
        assert run_k6.read_summary(self.summary(), 0.5) == run_k6.Turn(1250.0, 1.5, 9.0, 125.0)

    @pytest.mark.parametrize(
        "wrong", [{"errors": {"count": 1}}, {"checks": {"fails": 1}}, {"changes": {"count": 0}}]
    )
    def test_a_run_with_errors_or_no_changes_is_refused(self, wrong: dict[str, Any]) -> None:
        with pytest.raises(LoadError, match="the users of k6 had"):
            run_k6.read_summary(self.summary(**wrong), 0.5)


class TestCommandLine:
    def test_only_selects_groups_and_the_default_is_all_of_them(self) -> None:
        assert command_line.parse(["--only", "set,get"]).only == {"set", "get"}
        assert command_line.parse([]).only == set(command_line.GROUPS) - {
            "audience",
            "k6",
            "s3",
            "signed-in",
        }

    def test_every_target_belongs_to_a_group(self) -> None:
        prefixes = tuple(f"{group}-" for group in command_line.GROUPS)
        assert [name for name in TARGETS if not f"{name}-".startswith(prefixes)] == []
        assert {target.reach for target in TARGETS.values()} == set(Reach)

    @pytest.mark.parametrize(
        "arguments",
        [
            ["--only", "sets"],
            ["compare"],
            ["--rounds", "many"],
            ["--runs", "0"],
            ["compare", "HEAD", "--only", "client"],
        ],
    )
    def test_invalid_arguments_exit_with_status_2(
        self, arguments: list[str], capsys: pytest.CaptureFixture[str]
    ) -> None:
        with pytest.raises(SystemExit) as exit_:
            command_line.parse(arguments)
        assert exit_.value.code == 2
        assert "error:" in capsys.readouterr().err

    def test_settings_can_be_changed_one_by_one(self) -> None:
        created = command_line.settings_of(command_line.parse(["--quick", "--rounds", "7"]))
        assert created.rounds == 7
        assert created.keys == QUICK.keys
        assert command_line.settings_of(command_line.parse([])) == Settings()

    def test_a_part_that_fails_keeps_its_rows_and_does_not_stop_the_next(self) -> None:
        row = Row("set-1", "", "/s", Side([1.0]))

        def failing() -> Iterator[Row]:
            yield row
            raise LoadError("closed")

        other = Row("get-1", "", "/s", Side([1.0]))
        assert command_line.collect([failing(), iter([other])]) == ([row, other], ["closed"])


class TestReplicaSets:
    def test_a_wait_follows_every_batch_of_redis(self) -> None:
        plain = random_sets(Redis(), 2, 10, 8, random.Random(1))
        waiting = with_wait(plain)
        response = b"+OK\r\n+OK\r\n:1\r\n"
        assert waiting.newlines == response.count(b"\n")
        assert waiting.size == len(response)
        wait = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n"
        assert waiting.batches == [batch + wait for batch in plain.batches]

    def test_failovers_are_reported_as_minimum_median_p90_and_worst(self) -> None:
        reported = {
            row.name: row.ours.figure for row in failover.rows([0.1 * n for n in range(1, 21)])
        }
        assert reported == {
            "failover-median": pytest.approx(1.05),
            "failover-least": pytest.approx(0.1),
            "failover-p90": pytest.approx(1.8),
            "failover-worst": pytest.approx(2.0),
        }

    def test_a_node_follows_only_as_a_connected_member_that_is_up_to_date(self) -> None:
        ahead = {"set_id": "s", "epoch": 2, "last": 9, "primary": "a:1"}
        member = {"address": "b:1", "member": True, "connected": True}
        leads = _Reported("a:1", {**ahead, "replicas": [member]})
        assert sets.follows(leads.node, _Reported("b:1", ahead).node)
        # The secondary is queried later, so concurrent writes may put it ahead.
        assert sets.follows(leads.node, _Reported("b:1", {**ahead, "last": 10}).node)
        assert not sets.follows(leads.node, _Reported("b:1", {**ahead, "last": 8}).node)
        assert not sets.follows(leads.node, _Reported("b:1", {**ahead, "epoch": 1}).node)
        assert not sets.follows(leads.node, _Reported("c:1", ahead).node)
        apart = _Reported("a:1", {**ahead, "replicas": [{**member, "connected": False}]})
        assert not sets.follows(apart.node, _Reported("b:1", ahead).node)

    def test_the_primary_is_the_node_that_all_members_name(self) -> None:
        nodes = [_Reported(name, {"primary": "b:1"}).node for name in ("a:1", "b:1")]
        assert sets.primary_of(nodes) is nodes[1]


class _Reported:
    """A fake node that reports a given state."""

    def __init__(self, address: str, state: dict[str, Any]) -> None:
        self.address = address
        self._state = state

    def state(self) -> dict[str, Any]:
        return self._state

    @property
    def node(self) -> Node:
        return cast(Node, self)


class TestCounted:
    def test_responses_are_counted_across_read_boundaries(self) -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            counted = lag.Counted(ours, lag.EVENT)
            pieces = [b"changed k 1\nchanged-ver", b"sion k 1 1\nchanged-version k 2 2", b"\n"]
            counts = []
            for piece in pieces:
                theirs.sendall(piece)
                counted.read()
                counts.append(len(counted.times))
        assert counts == [0, 1, 2]

    def test_a_closed_connection_is_an_error(self) -> None:
        ours, theirs = socket.socketpair()
        theirs.close()
        with ours, pytest.raises(LoadError):
            lag.Counted(ours, lag.REPLY).read()

    def test_the_lag_is_from_reply_to_event(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(lag, "moments", lambda *_: [(1.0, 2.0, 2.5), (3.0, 5.0, 4.0)])
        unused: Any = None
        assert lag.measure(unused, unused, 1, 1) == [0.5, 0.0]

    def test_each_write_is_paired_with_its_reply_and_its_event(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        # On a busy machine, the real 20 ms could pass before the first write.
        readings = itertools.count(step=0.001)
        monkeypatch.setattr(lag, "time", SimpleNamespace(monotonic=lambda: next(readings)))
        monkeypatch.setattr(lag, "SILENCE", math.inf)
        writes = []
        writer, primary = socket.socketpair()
        watcher, secondary = socket.socketpair()

        def serve() -> None:
            while data := primary.recv(65536):
                count = data.count(b"\n")
                writes.append(count)
                primary.sendall(b"ok \n" * count)
                secondary.sendall(b"changed k 1\nchanged-version k 1 1\n" * count)

        server = threading.Thread(target=serve)
        server.start()
        with primary, watcher, secondary:
            with writer:
                moments = lag.moments(writer, watcher, 1_000, 0.02)
            server.join()
        assert len(moments) == sum(writes) > 0
        assert all(sent <= min(reply, event) for sent, reply, event in moments)


class TestPages:
    LONG = words(5_000, random.Random(1)).encode()
    FLOW_PING = b"\x89\x10%016d" % 7

    def test_frames_are_inflated_wherever_the_data_is_cut(self) -> None:
        data = deflated_frame(self.LONG) + self.FLOW_PING + deflated_frame(b"{}")
        assert len(data) < len(self.LONG)
        for cut in range(len(data)):
            first, rest = split_frames(data[:cut])
            second, rest = split_frames(rest + data[cut:])
            assert first + second == [(TEXT, self.LONG), (PING, self.FLOW_PING[2:]), (TEXT, b"{}")]
            assert not rest

    @pytest.mark.parametrize("confirms", [False, True])
    def test_a_page_responds_to_pings_only_if_it_confirms(self, confirms: bool) -> None:
        page, node = socket.socketpair()
        with page, node:
            node.sendall(self.FLOW_PING + deflated_frame(self.LONG))
            assert json_dialect.receive(page, confirms=confirms) == [self.LONG]
            page.close()
            pong = b"\x8a\x90\0\0\0\0" + self.FLOW_PING[2:]
            assert node.recv(100) == (pong if confirms else b"")


class TestProbe:
    @pytest.mark.parametrize("response", [b"error refused\n", b""])
    def test_a_refused_or_disconnected_probe_fails_the_measurement(self, response: bytes) -> None:
        ours, theirs = socket.socketpair()

        def serve() -> None:
            with theirs:
                theirs.recv(65536)
                theirs.sendall(response)

        server = threading.Thread(target=serve)
        server.start()
        probe = Probe(ours, b"ping\n", 2)
        server.join()
        with pytest.raises(ServerError, match="a probe failed"):
            probe.stop()
