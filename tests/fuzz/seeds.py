"""The seeds of a fuzz target: the inputs that every test run tries.

:mod:`tests.fuzz.valid` generates the well-formed ones. The files ``seeds/TARGET/found-…`` once
caused a failure, and remain as regression tests.
"""

from functools import cache
from pathlib import Path

FOLDER = Path(__file__).parent / "seeds"
CORPUS = Path(__file__).parents[2] / "build" / "fuzz"
"""The directory for the fuzzer's corpus and failing inputs. It is not under version control."""


@cache
def seeds_of(name: str) -> list[bytes]:
    """Return the seeds of a target, with the valid ones first."""
    # This imports nuntwist, which must not happen before atheris can instrument it.
    from tests.fuzz.valid import valid

    findings = sorted(FOLDER.glob(f"{name}/found-*"))
    return [*valid()[name], *(path.read_bytes() for path in findings)]
