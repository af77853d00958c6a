"""The tracebacks that the console shows begin in the code of the application."""

from pathlib import Path

from twisted.python.failure import Failure

import twisted
from nuntwist.testing import MemoryNode


def test_a_plugin_that_is_installed_in_the_folder_of_twisted_keeps_its_frames() -> None:
    folder = Path(twisted.__file__).parent
    failure = Failure(ValueError())
    paths = [folder / "internet/defer.py", folder / "plugins/cards.py"]
    failure.frames = [("run", str(path), 1, (), ()) for path in paths]
    errors = MemoryNode().node.core.plugin_calls.recent_errors
    errors.add(b"d", "transaction", "run", failure)
    assert errors.of(b"d")[0].traceback == f'File "{paths[1]}", line 1, in run'
