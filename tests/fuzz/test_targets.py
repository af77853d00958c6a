"""Runs every fuzz target on its seeds, mutated seeds, huge length fields and large inputs."""

import tracemalloc
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.fuzz import __main__ as command_line
from tests.fuzz import growth, running
from tests.fuzz.mutation import EDIT_SIZE, edited, edits_of
from tests.fuzz.seeds import FOLDER, seeds_of
from tests.fuzz.table import TARGETS
from tests.fuzz.target import Target
from tests.fuzz.valid import valid

NAMES = list(TARGETS)
NODES = (
    "tcp",
    "admin",
    "websocket",
    "upgrade",
    "http",
    "routes",
    "start",
    "replay",
    "restore",
    "entries",
    "link",
    "forwarded",
)
"""The targets that create several nodes or peer connections for each input."""
MAX_MEMORY = 24 << 20
"""The most memory, in bytes, that a small input may allocate, whatever its length fields say."""
CHANGES = st.binary(min_size=2, max_size=2 + 5 * EDIT_SIZE)
"""Generates two bytes that select a seed input, followed by encoded mutations. Hypothesis draws one
byte string faster than many separate values."""


def test_each_target_has_seeds_and_each_seed_a_target() -> None:
    assert {name for name, inputs in valid().items() if inputs} == set(NAMES)
    for path in FOLDER.glob("*/*"):
        assert path.read_bytes() in seeds_of(path.parent.name), path


@pytest.mark.parametrize("name", NAMES)
def test_a_target_passes_on_its_seeds_and_on_empty_input(name: str) -> None:
    for data in [b"", *seeds_of(name)]:
        TARGETS[name].run(data)


@pytest.mark.many_cases
@pytest.mark.parametrize("name", NAMES)
def test_a_target_passes_on_mutated_seeds(name: str) -> None:
    target, seeds = TARGETS[name], seeds_of(name)

    @given(CHANGES)
    def check(changes: bytes) -> None:
        seed = seeds[int.from_bytes(changes[:2], "little") % len(seeds)]
        target.run(edited(seed, edits_of(changes[2:]), seeds))

    check()


@pytest.mark.many_cases
@pytest.mark.parametrize("name", [name for name in NAMES if name not in NODES])
def test_a_huge_length_field_does_not_cause_a_huge_allocation(name: str) -> None:
    target = TARGETS[name]
    inputs = [data for seed in seeds_of(name)[:1] for data in growth.claims(seed[:4000])]
    target.run(inputs[0])
    tracemalloc.start()
    try:
        for data in inputs:
            # Reset the measurement for each input. The node that an earlier input created is never
            # garbage-collected, so its memory would count against this input.
            tracemalloc.clear_traces()
            target.run(data)
            assert tracemalloc.get_traced_memory()[1] < MAX_MEMORY
    finally:
        tracemalloc.stop()


@pytest.mark.many_cases
@pytest.mark.parametrize("name", NAMES)
def test_cpu_time_grows_linearly_with_the_input_size(name: str) -> None:
    times, seconds, begins = growth.worst(name)
    assert times < growth.MAX_TIMES, f"{seconds:.3f} s for what begins with {begins!r}"


# -- tests of the fuzzing harness ------------------------------------------------------------------


def _planted(data: bytes) -> None:
    if b"planted" in data:
        raise ZeroDivisionError


def test_a_run_finds_a_planted_fault_and_saves_an_input_that_reproduces_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(running, "CORPUS", tmp_path)
    (tmp_path / "number").mkdir()
    monkeypatch.setitem(TARGETS, "number", Target("number", "a test", _planted))
    monkeypatch.setattr(running, "seeds_of", lambda name: [b"harmless", b"a planted b"])
    assert running.blind("number", 20.0, 1) == 1
    (failed,) = (tmp_path / "number").iterdir()
    assert b"planted" in failed.read_bytes()
    assert "ZeroDivisionError" in capsys.readouterr().err
    with pytest.raises(ZeroDivisionError):
        command_line.main(["try", "number", str(failed)])


def test_the_keep_command_saves_an_input_as_a_seed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(command_line, "FOLDER", tmp_path)
    found = tmp_path / "failed"
    found.write_bytes(b"some input")
    assert command_line.main(["try", "number", str(found)]) == 0
    assert command_line.main(["keep", "number", str(found)]) == 0
    (saved,) = (tmp_path / "number").iterdir()
    assert saved.name.startswith("found-")
    assert saved.read_bytes() == b"some input"
    assert str(saved) in capsys.readouterr().out


def test_an_unknown_target_name_is_an_error() -> None:
    with pytest.raises(SystemExit, match="There is no target nope"):
        command_line.main(["try", "nope", "file"])
    with pytest.raises(SystemExit, match="There is no target nope"):
        command_line.main(["run", "nope"])


@pytest.mark.parametrize("name", [name for name in NAMES if TARGETS[name].repair is not None])
def test_a_repair_does_not_change_a_valid_input(name: str) -> None:
    repair = TARGETS[name].repair
    assert repair is not None
    for data in valid()[name]:
        if not data.startswith((b"{", b"\x5b")) and name != "snapshot":
            assert repair(data, False) == data
            assert repair(data, True) == data
        assert repair(repair(data, True), True) == repair(data, True)
