"""The durable state of a node: its id, its highest epoch, and whether its log is complete."""

import errno
import json
import random
from contextlib import suppress
from zlib import crc32

import pytest

from nuntwist.base.log_entry import NO_EPOCH, Epoch
from nuntwist.cluster.hard_state import FILE_NAME, NodeIdentity
from nuntwist.errors import StartError
from tests.support.cases import bits
from tests.support.memory_nodes.simulated_files import SimulatedFiles, Stopped


@pytest.fixture
def files() -> SimulatedFiles:
    return SimulatedFiles()


def identity(files: SimulatedFiles, seed: int = 1) -> NodeIdentity:
    return NodeIdentity(files, random.Random(seed))


def test_the_node_id_is_generated_once_and_survives_a_restart(files: SimulatedFiles) -> None:
    first = identity(files, 1)
    assert first.node_id == random.Random(1).getrandbits(64)
    assert first.epoch == NO_EPOCH
    files.restart(power_lost=True)
    assert identity(files, 2).node_id == first.node_id
    assert identity(SimulatedFiles(), 2).node_id != first.node_id


def test_an_id_is_never_zero(files: SimulatedFiles) -> None:
    class Zero(random.Random):
        def getrandbits(self, count: int) -> int:
            return 0

    assert NodeIdentity(files, Zero()).node_id == 1


def test_a_higher_epoch_is_persisted_and_a_lower_one_is_ignored(files: SimulatedFiles) -> None:
    one = identity(files)
    for given, saved in [
        (Epoch(3, 9), Epoch(3, 9)),
        (Epoch(2, 2**64 - 1), Epoch(3, 9)),
        (Epoch(3, 8), Epoch(3, 9)),
        (Epoch(3, 10), Epoch(3, 10)),
        (Epoch(2**64 - 1, 2**64 - 1), Epoch(2**64 - 1, 2**64 - 1)),
    ]:
        one.raise_epoch(given)
        assert one.epoch == saved
        files.restart(power_lost=True)
        assert identity(files, 5).epoch == saved


@pytest.mark.parametrize("formed", [0, 7])
def test_a_copied_data_directory_is_detected(files: SimulatedFiles, formed: int) -> None:
    files.made = 1
    identity(files).save(formed=formed, clean=False)
    assert not identity(files).copied
    copy = files.copy()
    copy.made = 2
    copied = identity(copy)
    assert copied.copied
    # A node alone has acknowledged nothing to other nodes, so its log counts as complete.
    assert copied.hard_state.incomplete is (formed != 0)
    copied.save(clean=True)
    again = identity(copy)
    assert not again.copied
    assert again.hard_state.incomplete is (formed != 0)
    # A copy cannot be detected if the file system does not report when a file was created.
    copy.made = 0
    assert not identity(copy).copied


def test_an_epoch_that_is_not_higher_costs_no_write(files: SimulatedFiles) -> None:
    one = identity(files)
    one.raise_epoch(Epoch(3, 9))
    steps = files.steps
    one.raise_epoch(Epoch(3, 9))
    assert files.steps == steps


@pytest.mark.parametrize("operation", ["open", "write", "sync", "rename"])
def test_an_epoch_that_cannot_be_persisted_is_not_adopted(
    files: SimulatedFiles, operation: str
) -> None:
    one = identity(files)
    one.raise_epoch(Epoch(1, 1))
    files.failing[operation] = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        one.raise_epoch(Epoch(2, 1))
    assert one.epoch == Epoch(1, 1)
    files.failing.clear()
    assert identity(files).epoch == Epoch(1, 1)


def test_every_flipped_bit_in_the_file_is_detected(files: SimulatedFiles) -> None:
    identity(files).raise_epoch(Epoch(12, 0xABC))
    whole = bytes(files.contents[FILE_NAME])
    before = identity(files)
    for at in range(len(whole)):
        for bit in bits(at):
            damaged = bytearray(whole)
            damaged[at] ^= 1 << bit
            files.contents[FILE_NAME] = damaged
            if whole[at : at + 1].isspace() and damaged[at : at + 1] in b" \t\r\n":
                # One whitespace character has become another, which leaves the JSON the same.
                found = identity(files, 99)
                assert (found.node_id, found.epoch) == (before.node_id, before.epoch)
                continue
            with pytest.raises(StartError, match=r"is damaged\. Move this file"):
                identity(files, 99)


@pytest.mark.parametrize(
    "content", [b"", b"{}", b"[]", b"7", b"null", b'"x"', b"\xff", b"{", b"[" * 100_000]
)
def test_a_malformed_file_stops_the_start_and_is_not_overwritten(
    files: SimulatedFiles, content: bytes
) -> None:
    files.contents[FILE_NAME] = bytearray(content)
    with pytest.raises(StartError, match=r"node\.json of the data directory is damaged"):
        identity(files)
    assert files.contents[FILE_NAME] == content


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("node_id", value) for value in (0, -1, "1", 1 << 64, None)),
        *(("epoch", value) for value in ([-1, 1], [1.5, 1], [1], [1 << 64, 1], 1, None)),
        ("hard_state", {"reached": -1}),
        ("hard_state", {"formed": "x"}),
    ],
)
def test_a_field_with_an_invalid_value_stops_the_start(
    files: SimulatedFiles, field: str, value: object
) -> None:
    identity(files)
    saved = json.dumps(json.loads(files.contents[FILE_NAME])["kept"] | {field: value}).encode()
    files.contents[FILE_NAME] = bytearray(b'{"check":%d,"kept":%b}' % (crc32(saved), saved))
    with pytest.raises(StartError, match=r"node\.json of the data directory is damaged"):
        identity(files)


def test_an_unwritable_data_directory_stops_the_start(files: SimulatedFiles) -> None:
    files.failing["write"] = errno.ENOSPC
    with pytest.raises(StartError, match=r"cannot be used: No space left on device\.$"):
        identity(files)


# -- the epochs of a node alone --------------------------------------------------------------------


def test_a_node_alone_never_reuses_an_epoch_after_a_restart(files: SimulatedFiles) -> None:
    won: list[Epoch] = []
    node_id = identity(files).node_id
    for _ in range(3):
        one = identity(files)
        won.append(next_epoch(one))
        won.append(next_epoch(one))
        files.restart(power_lost=True)
    assert won == [Epoch(number, node_id) for number in range(1, 7)]


def test_an_epoch_is_durable_before_it_is_used(files: SimulatedFiles) -> None:
    used: list[Epoch] = []
    for stop_at in range(8):
        one = identity(files)
        files.stop_at = files.steps + stop_at
        with suppress(Stopped):
            used.append(next_epoch(one))
        files.restart(power_lost=True)
        assert identity(files).epoch >= max(used, default=NO_EPOCH)
    assert used
    assert len(set(used)) == len(used)


def test_a_node_alone_starts_no_epoch_that_it_cannot_persist(files: SimulatedFiles) -> None:
    one = identity(files)
    files.failing["sync"] = errno.EIO
    won: list[Epoch] = []
    with pytest.raises(OSError, match="Input/output error"):
        won.append(next_epoch(one))
    assert (won, one.epoch.number) == ([], 0)


def test_the_next_epoch_is_higher_than_one_seen_from_another_node(files: SimulatedFiles) -> None:
    one = identity(files)
    one.raise_epoch(Epoch(41, 2**64 - 1))
    won: list[Epoch] = []
    won.append(next_epoch(one))
    assert won == [Epoch(42, one.node_id)]


def next_epoch(identity: NodeIdentity) -> Epoch:
    identity.raise_epoch(Epoch(identity.epoch.number + 1, identity.node_id))
    return identity.epoch


@pytest.mark.parametrize(
    ("boots", "flushed", "incomplete"),
    [
        (("a", "a"), False, False),
        (("a", "b"), False, True),
        (("", ""), False, True),
        (("", ""), True, False),
    ],
)
def test_after_a_crash_the_log_is_complete_only_if_flushed_or_without_a_reboot(
    boots: tuple[str, str], flushed: bool, incomplete: bool
) -> None:
    files = SimulatedFiles()
    for boot in boots:
        identity = NodeIdentity(files, random.Random(1))
        identity.record_start(boot, flushed, is_alone=False)
    assert identity.hard_state.incomplete == incomplete


@pytest.mark.parametrize("flushed", [False, True])
def test_a_run_that_has_lost_power_is_judged_by_its_own_durability(flushed: bool) -> None:
    files = SimulatedFiles()
    NodeIdentity(files, random.Random(1)).record_start("a", flushed, is_alone=False)
    identity = NodeIdentity(files, random.Random(1))
    identity.record_start("b", not flushed, is_alone=False)
    assert identity.hard_state.incomplete != flushed
