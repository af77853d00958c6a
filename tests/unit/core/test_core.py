"""The core works without the features."""

import subprocess
import sys
from pathlib import Path

import pytest

from nuntwist.core.operations.writes.hooks import ChangeHooks, PlanHooks
from nuntwist.testing import MemoryNode
from tests.support.processes.launcher import clean_environment


def test_the_core_serves_writes_and_a_watch_while_no_feature_can_be_imported() -> None:
    program = Path(__file__).with_name("core_alone.py")
    output = subprocess.check_output([sys.executable, "-P", program], env=clean_environment())
    assert output.decode().splitlines() == [
        "changed k fast",
        "changed-version k 0 fast",
        "changed k general",
        "changed-version k 1 general",
    ]


def test_a_further_feature_cannot_displace_the_hooks_of_files_or_links() -> None:
    writer = MemoryNode().core.writer
    with pytest.raises(AssertionError, match="another feature"):
        writer.use_plan_hooks(PlanHooks())
    with pytest.raises(AssertionError, match="another feature"):
        writer.use_change_hooks(ChangeHooks())
