"""Runs the fuzzer, guided by coverage if atheris is installed.

Each target runs in its own process, because atheris exits the process when it finishes. Inputs that
reach new code are saved in ``build/fuzz/NAME/corpus`` for the next run, and failing inputs as
``build/fuzz/NAME/failed-…``. Without atheris, :mod:`tests.fuzz.mutation` mutates the seeds at
random, which is less effective.

Do not import nuntwist at the top of this module: atheris must instrument it during its import.
"""

import hashlib
import importlib.util
import os
import random
import re
import subprocess
import sys
import time
import traceback
from pathlib import Path

from tests.fuzz.mutation import LONGEST, edited, random_edits
from tests.fuzz.seeds import CORPUS, seeds_of

SLOW_SECONDS = 20
"""An input that takes longer than this counts as a failure."""
MEMORY_MIB = 2048
"""A fuzzer process that uses more memory than this counts as a failure."""
WITHOUT = (
    "There is no atheris here (it has wheels for some versions of Python, perhaps not for {}.{}):"
    " inputs are changed without a look at what they reach."
)
_CHATTER = re.compile(
    r"#[0-9]+\t(NEW|REDUCE|RELOAD|pulse)|INFO: |WARNING: Failed to find function|\n|#* (Rec|End)|\""
)
"""Matches libFuzzer's progress messages, which are left out of the output."""


def run_all(names: list[str], seconds: float, seed: int) -> int:
    """Fuzz the targets one after another. Return 1 if any of them failed, and 0 otherwise.

    :param names: the targets to fuzz.
    :param seconds: how long to fuzz each target.
    :param seed: the random seed; 0 picks an arbitrary one.
    """
    if not _has_atheris():
        print(WITHOUT.format(*sys.version_info[:2]))
    failed = [name for name in names if not _run_one(name, seconds, seed)]
    print(f"failed: {', '.join(failed)}" if failed else "no target has failed")
    return int(bool(failed))


def _has_atheris() -> bool:
    return importlib.util.find_spec("atheris") is not None


def _run_one(name: str, seconds: float, seed: int) -> bool:
    print(f"== {name}, {seconds:g} s", flush=True)
    folder = CORPUS / name
    (folder / "corpus").mkdir(parents=True, exist_ok=True)
    before = set(folder.glob("failed-*"))
    command = [sys.executable, "-m", "tests.fuzz.running", name, str(seconds), str(seed)]
    # Disable hash randomization, so that Python's sets iterate in the same order in each run.
    world = {**os.environ, "PYTHONHASHSEED": "0"}
    with subprocess.Popen(
        command, env=world, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            if not _CHATTER.match(line):
                print(line, end="", flush=True)
    code = process.returncode
    for path in sorted(set(folder.glob("failed-*")) - before):
        print(
            f"an input fails; try it: python -m tests.fuzz try {name} {path}\n"
            f"when it is right, keep it: python -m tests.fuzz keep {name} {path}"
        )
    return code == 0


def _guided(name: str, seconds: float, seed: int) -> None:
    """Fuzz a target with atheris, which exits the process instead of returning."""
    import atheris

    with atheris.instrument_imports(include=["nuntwist"]):
        from tests.fuzz.table import TARGETS
    target = TARGETS[name]
    seeds = seeds_of(name)

    def mutated(data: bytes, limit: int, number: int) -> bytes:
        rng = random.Random(number)
        if rng.random() < 0.5:
            return bytes(atheris.Mutate(data, limit))
        return edited(data, random_edits(rng), seeds)[:limit]

    folder = CORPUS / name
    for number, data in enumerate(seeds):
        (folder / "corpus" / f"seed-{number:02d}").write_bytes(data)
    options = {
        "max_total_time": max(1, int(seconds)),
        "max_len": LONGEST // 8,
        "timeout": SLOW_SECONDS,
        "rss_limit_mb": MEMORY_MIB,
        "artifact_prefix": f"{folder}/failed-",
        "seed": seed,
        "len_control": 0,
        "verbosity": 1,
    }
    arguments = [f"-{option}={value}" for option, value in options.items()]
    atheris.Setup(
        [sys.argv[0], *arguments, str(folder / "corpus")],
        target.run,
        custom_mutator=mutated,
    )
    atheris.Fuzz()


def blind(name: str, seconds: float, seed: int) -> int:
    """Fuzz a target with random mutations and no coverage feedback. Return the exit status."""
    from tests.fuzz.table import TARGETS

    target, seeds = TARGETS[name], seeds_of(name)
    rng = random.Random(seed or None)
    until, tries = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        data = edited(rng.choice(seeds), random_edits(rng), seeds)
        began = time.monotonic()
        try:
            target.run(data)
            if time.monotonic() - began > SLOW_SECONDS:
                raise AssertionError(f"it took over {SLOW_SECONDS} seconds")
        except Exception:
            traceback.print_exc()
            path = CORPUS / name / f"failed-{hashlib.sha256(data).hexdigest()[:16]}"
            path.write_bytes(data)
            return 1
        tries += 1
    print(f"{tries} inputs, nothing failed")
    return 0


def _main(name: str, seconds: str, seed: str) -> int:
    if not _has_atheris():
        return blind(name, float(seconds), int(seed))
    _guided(name, float(seconds), int(seed))
    return 0


if __name__ == "__main__":
    sys.exit(_main(Path(sys.argv[1]).name, *sys.argv[2:4]))
