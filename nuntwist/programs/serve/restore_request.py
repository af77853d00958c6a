"""The folder in the data directory through which ``restore-app`` asks for a restore.

The name of the folder is its state, and each change of state is a durable rename:

- ``preparing``: the command is still filling it with a backup. Nothing else reads it.
- ``pending``: the restore must run before any client is served. An interrupted one is repeated,
  and so is one whose outcome is unknown.
- ``finished``: the restore has succeeded or failed. The node removes the folder when it is ready.
"""

import sys
from pathlib import Path
from typing import Final

PROGRAM: Final = (sys.executable, "-P", "-m", "nuntwist.cli.backups.requested_restore")
"""The command that runs a pending restore."""
OUTPUT: Final = "output"
"""The file in the folder that receives what the restore prints."""
OUTCOME: Final = "outcome"
"""The file in the folder that receives ``SUCCESS``, or the error."""
SUCCESS: Final = "restored"
ALLOW_MISSING: Final = "allow-missing-files"
"""The file in the folder whose existence stands for the option of that name."""
DISCARD_REPLACED: Final = "discard-replaced"
"""The file in the folder whose existence stands for the option of that name."""
KEPT: Final = "kept"
"""The file in the folder that says where the replaced data is, so that it is copied only once."""
NEW_SECRET: Final = "new-secret"
"""The file in the folder whose existence says that the accounts get a new secret."""


class RestoreRequest:
    """The paths of the folder.

    :ivar root: its parent, which ``nun-db serve`` creates to show that it accepts requests.
    :ivar committing: a file that exists while the keys may be those of a backup, and the accounts
        not yet. It outlasts a pending request that is replaced by another.
    """

    def __init__(self, data_directory: str | Path) -> None:
        self.root = Path(data_directory, ".restore")
        self.preparing = self.root / "preparing"
        self.pending = self.root / "pending"
        self.committing = self.root / "committing"
        self.finished = self.root / "finished"
