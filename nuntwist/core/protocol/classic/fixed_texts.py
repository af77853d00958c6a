"""The texts by which a program recognises the outcome of a classic command.

A classic error has no kind, and a POST of commands always uses the classic dialect. The node sends
these constants, and the command line compares responses with them. They are part of the wire
protocol and must never change, because the command line also talks to older nodes and to NunDB
servers.
"""

from typing import Final

VALID_AUTH: Final = b"valid auth\n"
INVALID_AUTH: Final = b"invalid auth\n"
PERMISSION_DENIED: Final = b"permission denied\n"
DATABASE_CREATED: Final = b"create-db success"
DATABASE_EXISTS: Final = b"database already exists"
"""The error message of ``create-db`` for an existing database. The error of a restore that would
replace a database begins with the same text."""
NO_SUCH_BACKUP: Final = b"no such backup"
NO_SUCH_RESTORE: Final = b"no such restore"
OUTCOME_UNKNOWN: Final = b"outcome unknown"
