"""An embedded node runs under ``trial``, Twisted's own test runner."""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.processes.harness import ROOT, clean_environment


def test_a_node_logs_nothing_that_trial_refuses_and_leaves_a_clean_reactor(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "twisted.trial", "tests.integration.server.trial_cases"]
    environment = {**clean_environment(), "PYTHONPATH": str(ROOT)}
    result = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=240
    )
    assert "PASSED (successes=8)" in result.stdout, result.stdout + result.stderr


def test_no_log_event_has_the_field_that_trial_takes_for_a_python_warning() -> None:
    sources = (ROOT / "nuntwist").rglob("*.py")
    assert [path for path in sources if re.search(r"\bwarning=", path.read_text())] == []
