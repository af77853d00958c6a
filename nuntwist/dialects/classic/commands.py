"""The command table: each command of the language, as data.

The parser, the permission check, ``list-commands``, ``help`` and the reference (``make docs``)
follow from this table. What a command does is in :mod:`nuntwist.operations`.

The style (a command is data: arity, rights, write flag) follows Valkey's ``src/commands/*.json``.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, IntFlag
from typing import Final

VERSION_MIN, VERSION_MAX = -(2**31), 2**53 - 1
"""Of versions: the highest is the highest that every reader of JSON takes as it is."""
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1


class Needs(IntFlag):
    """What a session must have done before a command."""

    NOTHING = 0
    ADMIN = 1
    """``auth`` with the credentials of the node."""
    DATABASE = 2
    """``use-db``."""
    ADMIN_OR_DATABASE = 4
    """One of the two."""


class Kind(Enum):
    """How an argument is cut from the text."""

    WORD = "word"
    """Up to the next space, not empty."""
    REST = "rest"
    """Everything that is left, spaces and all."""
    VERSION = "version"
    """A word that is a version: a whole number."""
    NUMBER = "number"
    """A word that is a signed 64 bit number."""


@dataclass(frozen=True, slots=True)
class Argument:
    """One argument of a command.

    :param name: as shown by ``help``.
    :param default: the value if it is missing; None if it is required.
    :param secret: whether it is never logged: a token, a value, or a command that may contain one.
    """

    name: str
    kind: Kind = Kind.WORD
    default: bytes | int | None = None
    secret: bool = False


@dataclass(frozen=True, slots=True)
class Command:
    """One command of the language.

    :param word: its first word.
    :param arguments: in order; optional ones come last, and a REST is the last of all.
    :param needs: what the session must have done before.
    :param right: the permission letter for the key in the first argument (r, w, i, x); empty if the
        command names no key. One letter: a handler that needs a second right checks it itself.
        (``keys`` checks l, and ``arbiter`` and ``resolve`` check a.)
    :param writes: whether it can change data.
    :param waits: whether it may wait (for a hash, a disk) or changes the session; it is in no batch
        with other commands then.
    :param missing: the error if a required argument is missing.
    :param help: one line.
    :param aliases: other words for the same command.
    :param cluster: whether it is meant for other nodes.
    :param answer: the forms of its message to a client, with ``|`` between them.
    """

    word: str
    arguments: tuple[Argument, ...]
    needs: Needs
    help: str
    missing: str = ""
    right: str = ""
    writes: bool = False
    waits: bool = False
    aliases: tuple[str, ...] = ()
    cluster: bool = False
    answer: str = ""

    @property
    def synopsis(self) -> str:
        """The word and its arguments, optional ones in brackets."""
        names = [a.name if a.default is None else f"[{a.name}]" for a in self.arguments]
        return " ".join([self.word, *names])


_NUMBERS: Final = frozenset({"N", "ID", "STAMP", "POSITION", "DB-ID", "KEEP_BYTES"})
_SECRETS: Final = frozenset({"TOKEN", "PWD", "VALUE", "VALUE64", "BASE64", "COMMAND", "KEYS"})


def _row(usage: str, needs: str, help: str, missing: str = "", answer: str = "") -> Command:
    """Make a command.

    :param usage: its word with aliases (``use-db|use``), then the names of its arguments.
        ``[NAME]`` is optional and ``[NAME=1]`` has a default; ``NAME...`` takes the rest.
    :param needs: ``anyone`` or what the session must have, then the letter of the right for the
        key, then other properties of the command.
    :param missing: the error if a required argument is missing, where it is another than usual.
    """
    first, *names = usage.split()
    word, *aliases = first.split("|")
    required = [name for name in names if name[0] != "["]
    if required and not missing:
        what = "contain a key" if required[0] == "KEY" else f"be followed by {' '.join(required)}"
        missing = f"{word} must {what}"
    properties = needs.split()
    return Command(
        word,
        tuple(map(_argument, names)),
        Needs(sum(_NEEDS.get(one, 0) for one in properties)),
        help,
        missing,
        right=next((one for one in properties if len(one) == 1), ""),
        writes="writes" in properties,
        waits="waits" in properties,
        aliases=tuple(aliases),
        cluster="cluster" in properties,
        answer=answer,
    )


def _argument(text: str) -> Argument:
    named, _, default = text.strip("[]").partition("=")
    name = named.removesuffix("...")
    kind = Kind.VERSION if name == "VERSION" else Kind.NUMBER if name in _NUMBERS else Kind.WORD
    value: bytes | int | None = None
    if text.startswith("["):
        value = int(default) if kind is Kind.NUMBER else default.encode()
    return Argument(name, Kind.REST if name != named else kind, value, name in _SECRETS)


_NEEDS: Final = {
    "admin": Needs.ADMIN,
    "database": Needs.DATABASE,
    "admin-or-database": Needs.ADMIN_OR_DATABASE,
}

# fmt: off
TABLE: tuple[Command, ...] = (
    _row(
        "auth [USER] [PWD...]", "anyone waits", "Makes this connection an admin's.",
        answer="valid auth|invalid auth",
    ),
    _row(
        "use-db|use DB USER_OR_TOKEN [TOKEN...]", "anyone waits",
        "Selects a database with its token, as one of its users, or (as jwt) with a signed token.",
        "use-db must be followed by a database name and a token",
    ),
    _row(
        "create-db DB TOKEN [STRATEGY=none]", "admin writes waits",
        "Creates a database; the strategy for conflicts is none, newer or arbiter.",
        "create-db must be followed by a token", answer="create-db success",
    ),
    _row(
        "drop-db DB", "admin writes waits",
        "Removes a database with all it holds; closes connections that watch a key of it.",
    ),
    _row("get KEY", "database r", "Reads a key.", answer="value VALUE|value <Empty>"),
    _row(
        "get-safe KEY", "database r", "Reads a key and its version.",
        answer="value-version VERSION VALUE",
    ),
    _row("set KEY [VALUE...]", "database w writes", "Sets a key."),
    _row(
        "set-safe KEY VERSION [VALUE...]", "database w writes",
        "Sets a key if its version is not higher than VERSION. Versions begin again when a key is"
        " removed: set it to an empty value instead.",
        "set-safe must be followed by a version and key",
    ),
    _row(
        "increment KEY [N=1]", "database i writes",
        "Adds N (1 if not given) to a key that holds a whole number.",
    ),
    _row("remove KEY", "database x writes", "Removes a key."),
    _row(
        "keys|ls [PATTERN]", "database waits",
        "Lists keys: all, x* those that begin, *x that end, x that contain.",
        answer="keys ,KEY,KEY|keys ",
    ),
    _row(
        "watch KEY", "database r",
        "Tells this connection each change of a key, or of all keys of a pattern: x*.",
    ),
    _row("unwatch KEY", "database", "Ends the watch of a key or pattern."),
    _row("unwatch-all", "database waits", "Ends all watches of this connection on the database."),
    _row("arbiter", "database", "Makes this connection an arbiter: it is sent all open conflicts."),
    _row(
        "resolve OPID DB KEY VERSION [VALUE...]", "admin-or-database writes",
        "The arbiter's answer to a conflict.",
    ),
    _row(
        "create-user NAME TOKEN", "admin database writes waits",
        "Creates a user, or gives one a new token.",
        "create-user must contain a name and a token",
    ),
    _row(
        "set-permissions NAME LIST...", "admin database writes waits",
        "Sets what a user (or all) may do: rwxl cards/*,=title|i =count",
        "permission list is mandatory",
    ),
    _row(
        "drop-user NAME", "admin database writes waits",
        "Removes a user, and closes its connections.",
    ),
    _row("list-users", "admin database waits", "Lists the users of the selected database."),
    _row(
        "get-permissions NAME", "admin database waits",
        "Shows what a user (or all) may do.",
    ),
    _row(
        "set-token keep|close USER_OR_TOKEN [TOKEN]", "admin database writes waits",
        "Gives the database or a user a new token; their connections are kept or closed.",
    ),
    _row(
        "set-signing-keys keep|close KEYS...", "admin database writes waits",
        "Sets what checks signed tokens: a JWK set, a secret of 32 bytes or more, or none.",
    ),
    _row(
        "get-signing-keys", "admin database waits",
        "Lists the algorithms and names of signing keys.",
    ),
    _row(
        "snapshot [RECLAIM] [DB|DB...]", "admin waits",
        "Writes snapshots of databases (the selected one) to storage.",
    ),
    _row(
        "cluster-state [json]", "admin",
        "Lists the members of the replica set and their roles; as JSON, all there is to know.",
    ),
    _row("metrics-state", "admin", "Shows counters of this node."),
    # It waits, so that earlier writes are in the log.
    _row("oplog-state", "admin waits", "Shows what the log of this node holds."),
    _row(
        "oplog-clean [KEEP_BYTES=0]", "admin waits",
        "Drops operations from the log of this node that snapshots contain; keeps some bytes.",
    ),
    _row(
        "debug [WHAT] [json]", "admin waits",
        "Shows pending-ops, pending-conflicts, list-dbs [json], elections or process-info;"
        " force-election.",
    ),
    _row(
        "backup-begin [DB|DB...]", "admin waits",
        "Begins a backup of databases (all); use nun-db backup.",
    ),
    _row("backup-read ID", "admin waits", "Returns the next piece of a backup."),
    _row("backup-drop ID", "admin waits", "Ends a backup early."),
    _row(
        "restore-begin MODE [DB|DB...]", "admin writes waits",
        "Begins a restore: new, force or merge; use nun-db restore.",
    ),
    _row(
        "restore-write ID BASE64...", "admin writes waits",
        "Restores the next piece of a backup.",
    ),
    _row(
        "restore-commit ID", "admin writes waits",
        "Completes a restore: all its databases appear at once.",
    ),
    _row("restore-drop ID", "admin waits", "Ends a restore early."),
    _row(
        "replay DB-ID STAMP VERSION KEY64 [VALUE64] [LIFETIME64]", "admin writes",
        "Writes an entry that a failover has cut off; use nun-db oplog replay.",
    ),
    _row("list-commands", "admin", "Lists the words of all commands."),
    _row("help [WORD]", "anyone", "Explains commands, one line each.", answer="help TEXT"),
    _row("ping", "anyone", "Tests the connection.", answer="pong"),
    _row(
        "write-concern [CONCERN...]", "anyone waits",
        "Shows or sets what writes wait for: primary or majority, with milliseconds; or default.",
        answer="write-concern TEXT",
    ),
    _row(
        "read-concern CONCERN", "anyone waits",
        "How new what this connection reads must be: local, or linearizable.",
    ),
    _row(
        "full-sync", "admin waits",
        "Replaces the state of this node, a secondary, by that of its primary.",
    ),
    _row("join ADDRESS", "admin waits cluster", "Adds the node at an address to the set."),
    _row("leave ADDRESS", "admin waits cluster", "Removes the member at an address from the set."),
    _row("replicate-join [NODE]", "admin cluster", "Ignored."),
    _row("replicate-leave [NODE]", "admin cluster", "Ignored."),
    _row("set-primary [NODE]", "admin waits cluster", "Starts an election."),
    _row("set-secoundary [NODE]", "admin waits cluster", "Makes this node step down."),
    _row(
        "election WHAT [REST...]", "admin waits cluster",
        "win starts an election; candidate and alive are ignored.",
        "election must be followed by candidate, alive or win",
    ),
    _row("replicate-since NODE POSITION", "admin cluster", "Ignored."),
    _row("rp OPID COMMAND...", "admin writes waits cluster", "Carries a command of another node."),
    _row("ack OPID NODE", "admin cluster", "Ignored."),
    _row(
        "replicate DB KEY VERSION [VALUE...]", "admin writes waits cluster",
        "Sets a key of a database.",
    ),
    _row("replicate-remove DB KEY", "admin writes waits cluster", "Removes a key of a database."),
    _row(
        "replicate-increment DB KEY [N=1]", "admin writes waits cluster",
        "Adds to a key of a database.",
    ),
    _row(
        "replicate-snapshot DB|DB [RECLAIM=false]", "admin waits cluster",
        "Writes snapshots of databases to storage.",
    ),
)
# fmt: on


BY_WORD = {word.encode(): one for one in TABLE for word in (one.word, *one.aliases)}
"""Every word of the language, aliases too, with its command."""


def help_line(command: Command) -> str:
    """The line of ``help`` for a command."""
    also = f" (also: {', '.join(command.aliases)})" if command.aliases else ""
    return f"{command.synopsis}: {command.help}{also}"


def help_message(word: bytes) -> bytes | None:
    """The message of ``help WORD``, or of ``help`` if the word is empty.

    :return: None if there is no such command.
    """
    if not word:
        return ("help \n" + "".join(help_line(c) + "\n" for c in TABLE)).encode()
    command = BY_WORD.get(word)
    return None if command is None else f"help {help_line(command)}\n".encode()
