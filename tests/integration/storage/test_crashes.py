"""A node that is killed repeatedly at random moments keeps every acknowledged write.

``CONTRIBUTING.md`` explains how the test works, and how to repeat or prolong a run.
"""

import os
import random
import re
import shutil
from collections.abc import Callable
from copy import deepcopy
from itertools import islice
from pathlib import Path

import pytest

from nuntwist.storage.data_directory import DiskFiles
from nuntwist.storage.oplog.record import records
from nuntwist.storage.oplog.segment import SEGMENT_HEAD, segments_in
from tests.support.cases import CAMPAIGN
from tests.support.processes.crashes import DURABILITIES, KINDS, Campaign, Plan, schedule
from tests.support.processes.writers import Author, Churner, Record, State, Step, apply, check

ROOT = os.environ.get("NUNTWIST_CRASH_ROOT", "")
KILLS = 500 if CAMPAIGN else 12
"""The number of kills. Twelve are enough to kill the node once in each kind of situation."""


def test_a_node_killed_at_random_moments_loses_no_acknowledged_write() -> None:
    seed = int(os.environ.get("NUNTWIST_CRASH_SEED") or random.SystemRandom().randrange(1_000_000))
    print(f"NUNTWIST_CRASH_SEED={seed} repeats the schedule")
    with Campaign(seed, ROOT) as campaign:
        summary = campaign.run(KILLS, float(os.environ.get("NUNTWIST_CRASH_SECONDS", "0")))
    print(summary)
    assert summary.kills.total() >= KILLS
    # In a long run, check that the test really covered every kind of kill, snapshots and several
    # log segments.
    if CAMPAIGN:
        assert {*KINDS, "start-up"} <= set(summary.kills), summary
        assert summary.acknowledged > 50 * KILLS, summary
        assert summary.snapshots >= summary.kills["taken"] > KILLS / 12, summary
        assert summary.dropped > KILLS / 5, summary
        assert len(summary.segments) > 3, summary


def test_the_same_seed_repeats_the_schedule_and_the_commands() -> None:
    plans = list(islice(schedule(7), 30))
    assert plans == list(islice(schedule(7), 30))
    assert plans != list(islice(schedule(8), 30))
    assert {plan.kind for plan in plans} == set(KINDS)
    assert {plan.durability for plan in plans} == set(DURABILITIES)
    for make in (Author, Churner):
        one, same, other = (make("n", seed, ["d", "e"]) for seed in (7, 7, 8))
        steps = [one.next_step() for _ in range(300)]
        assert steps == [same.next_step() for _ in range(300)]
        assert steps != [other.next_step() for _ in range(300)]


# -- the checks can fail ---------------------------------------------------------------------------


def _left_by(record: Record, number: int) -> State:
    state = dict(record.known)
    for step in record.sent[:number]:
        apply(state, step)
    return state


@pytest.mark.parametrize("make", [Author, Churner])
def test_the_check_of_a_writer_detects_lost_repeated_and_reordered_commands(
    make: type[Author],
) -> None:
    author = make("n", 3, ["d", "e"])
    for _ in range(200):
        author.next_step()
    record = author.record
    record.acknowledged = 150
    for number in range(150, 201):
        low, high = check(record, _left_by(record, number))
        assert 150 <= low <= number <= high
    # Planted bug: the last acknowledged command that changed anything is lost. The check must fail.
    whole = _left_by(record, 150)
    possible = [_left_by(record, number) for number in range(150, 201)]
    last = next(one for one in range(149, 0, -1) if _left_by(record, one) != whole)
    with pytest.raises(AssertionError, match="is not what 150 to 200 of its commands leave"):
        check(record, _left_by(record, last))
    # Planted bug: an earlier command is lost, repeated or reordered. The check must fail.
    for spoil in (_without_one, _with_one_twice, _with_two_exchanged):
        spoiled = deepcopy(record)
        while _left_by(spoiled, 150) in possible:
            spoil(spoiled.sent)
        with pytest.raises(AssertionError, match="is not what"):
            check(record, _left_by(spoiled, 150))
    record.wrong.append("error")
    with pytest.raises(AssertionError, match="was answered"):
        check(record, whole)


def _without_one(steps: list[Step]) -> None:
    del steps[random.Random(len(steps)).randrange(100)]


def _with_one_twice(steps: list[Step]) -> None:
    at = random.Random(len(steps)).randrange(100)
    steps.insert(at, steps[at])


def _with_two_exchanged(steps: list[Step]) -> None:
    at = random.randrange(148)
    steps[at], steps[at + 1] = steps[at + 1], steps[at]


def _quiet_plan() -> Plan:
    return Plan("time", 0.3, False, "os", ())


def _cut_last_record(data: Path, earlier: Path) -> None:
    """Planted bug: remove the last log record, as if the node had acknowledged it before writing
    it."""
    segment = segments_in(DiskFiles(str(data)))[-1]
    path, start = data / segment.name, len(SEGMENT_HEAD)
    with path.open("rb") as file:
        file.seek(start)
        size = path.stat().st_size
        *_, (_, _, last) = records(file, segment.name, size)
    os.truncate(path, last)


def _put_back_earlier(data: Path, earlier: Path) -> None:
    """Planted bug: replace the data directory by a copy from before the last acknowledged write."""
    shutil.rmtree(data)
    shutil.copytree(earlier, data)


@pytest.mark.parametrize("tamper", [_cut_last_record, _put_back_earlier])
def test_the_check_of_a_node_detects_a_lost_write_and_keeps_the_evidence(
    tamper: Callable[[Path, Path], None],
) -> None:
    with Campaign(5, ROOT) as campaign:
        campaign.begin()
        campaign.round(_quiet_plan())
        node = campaign.node
        # With an empty log, the next write starts neither a new segment nor a snapshot.
        node.admin("oplog-clean")
        earlier = campaign.directory / "earlier"
        shutil.copytree(node.data, earlier)
        # Make exactly one acknowledged write, so that it is the only one that can be lost.
        (author, _) = campaign.authors[0]
        author.record.sent.append(Step("red", "set tcp-1 last"))
        with node.select("red") as client:
            assert client.ask("set tcp-1 last") == [b"ok \n"]
        author.record.acknowledged = 1
        node.kill()
        tamper(node.data, earlier)
        with pytest.raises(AssertionError) as caught:
            campaign.judged(campaign.start_and_check)
        summary = str(caught.value)
        assert "tcp: what was found is not what 1 to 1 of its commands leave" in summary
        assert "red/tcp-1: ('last', " in summary
        assert "NUNTWIST_CRASH_SEED=5 repeats the schedule" in summary
        place = re.search(r"are in (\S+)$", summary)
        assert place is not None
        for saved in ("history.json", "left", "node/dbs", "node/log-3"):
            assert (Path(place[1]) / saved).exists()
    assert not campaign.directory.exists()
