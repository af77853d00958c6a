"""The table of classic commands.

The parser, ``list-commands``, ``help`` and the reference (``make docs``) are driven by this table.
By default a command calls the operation of the same name (``create_db`` for ``create-db``). The
operations, with the permissions that they require, are in :mod:`nuntwist.core.operations`.

The style follows Valkey's ``src/commands/*.json``.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from nuntwist.core.protocol.calls.requests import Write
from nuntwist.core.protocol.classic import messages
from nuntwist.core.protocol.classic.fixed_texts import DATABASE_CREATED
from nuntwist.core.protocol.classic.messages import Show, fixed, formatted, names
from nuntwist.model.versions import ANY_VERSION

type Build = Callable[..., tuple[str, tuple[Any, ...]]]
"""Maps the arguments of a command to the name and the arguments of the operation to call."""


class ArgumentKind(StrEnum):
    """How an argument is parsed."""

    WORD = "word"
    """The argument extends to the next space, and must not be empty."""
    REST = "rest"
    """The argument is the rest of the line, including spaces."""
    VERSION = "version"
    """The argument is a version, which is a whole number."""
    NUMBER = "number"
    """The argument is a signed 64-bit integer."""


@dataclass(frozen=True, slots=True)
class Argument:
    """One argument of a command.

    :param name: as shown by ``help``.
    :param default: the value if it is missing; None if it is required.
    :param secret: whether it must not be logged, as it is or may contain a token or a value.
    """

    name: str
    kind: ArgumentKind = ArgumentKind.WORD
    default: bytes | int | None = None
    secret: bool = False


@dataclass(frozen=True, slots=True)
class ClassicCommand:
    """One command of NunDB's classic text protocol.

    :param word: the name of the command, which is the first word of its line.
    :param arguments: in order; optional ones come last, and one of the kind REST is the very last.
    :param operation: the name of the operation to call with the parsed arguments.
    :param build: chooses the operation and its arguments instead, if given.
    :param show: formats the result as messages; None if the response is only ``ok``.
    :param missing: the error message for a missing argument; None if the operation gets an empty
        argument instead, and refuses it.
    :param help: a one-line description.
    :param aliases: other words for the same command.
    :param cluster: whether it is meant for other nodes.
    :param response: the forms of its response, separated by ``|``, for the reference.
    :param kind: the kind of write that it performs, such as ``set``; empty for other commands.
    """

    word: str
    arguments: tuple[Argument, ...]
    operation: str
    help: str
    missing: str | None = ""
    build: Build | None = None
    show: Show | None = None
    aliases: tuple[str, ...] = ()
    cluster: bool = False
    response: str = ""
    kind: str = ""

    @property
    def synopsis(self) -> str:
        """The usage line of the command: its name and its arguments, with optional ones in
        brackets."""
        names = [a.name if a.default is None else f"[{a.name}]" for a in self.arguments]
        return " ".join([self.word, *names])


_NUMBERS: Final = frozenset(
    {"N", "ID", "STAMP", "POSITION", "DB-ID", "KEEP_BYTES", "SIZE", "OFFSET"}
)
_SECRETS: Final = frozenset({"TOKEN", "PWD", "VALUE", "VALUE64", "BASE64", "COMMAND", "KEYS"})


def command(usage: str, help: str, missing: str | None = "", **more: Any) -> ClassicCommand:
    """Define a command.

    :param usage: its word with aliases (``use-db|use``), then the names of its arguments.
        ``[NAME]`` is optional and ``[NAME=1]`` has a default; ``NAME...`` takes the rest.
    :param missing: the error message for a missing argument, if the default one does not fit.
    :param more: further fields of :class:`ClassicCommand`.
    """
    first, *given = usage.split()
    word, *aliases = first.split("|")
    required = [name for name in given if name[0] != "["]
    if required and missing == "":
        what = "contain a key" if required[0] == "KEY" else f"be followed by {' '.join(required)}"
        missing = f"{word} must {what}"
    operation = more.pop("operation", word.replace("-", "_"))
    arguments = tuple(map(_argument, given))
    return ClassicCommand(word, arguments, operation, help, missing, aliases=tuple(aliases), **more)


def write(usage: str, kind: str, help: str, missing: str = "", **more: Any) -> ClassicCommand:
    """Define a command that performs a write of the given ``kind``, such as ``set``.

    :param usage: as for :func:`command`. Its arguments are among ``DB`` (a database to use instead
        of the selected one), ``KEY``, ``VERSION``, ``VALUE`` and ``N``.
    """
    given = [_argument(name).name for name in usage.split()[1:]]

    def build(*arguments: Any) -> tuple[str, tuple[Any, ...]]:
        by_name = dict(zip(given, arguments, strict=True))
        key = by_name["KEY"]
        version = by_name.get("VERSION", ANY_VERSION)
        write = Write(
            "classic", kind, key, by_name.get("VALUE"), by_name.get("N", 1), version=version
        )
        if "DB" in by_name:
            return "write_in", (by_name["DB"], write)
        return "write_secure" if key.startswith(b"$$") else "write", (write,)

    operation = "write_in" if "DB" in given else "write"
    return command(usage, help, missing, operation=operation, build=build, kind=kind, **more)


def plugin_command(word: str, operation: str, help: str) -> ClassicCommand:
    """Define the command of a plugin."""

    def build(key: bytes, value: bytes) -> tuple[str, tuple[Any, ...]]:
        return operation, (key, value or None, b"classic")

    usage = f"{word} KEY [VALUE...]"
    show = messages.plugin_value
    return command(usage, help, operation=operation, build=build, show=show)


def _ignored(usage: str) -> ClassicCommand:
    return command(usage, "Ignored.", operation="ignore", cluster=True)


def _argument(text: str) -> Argument:
    named, _, default = text.strip("[]").partition("=")
    name = named.removesuffix("...")
    kind = (
        ArgumentKind.VERSION
        if name == "VERSION"
        else ArgumentKind.NUMBER
        if name in _NUMBERS
        else ArgumentKind.WORD
    )
    value: bytes | int | None = None
    if text.startswith("["):
        value = int(default) if kind is ArgumentKind.NUMBER else default.encode()
    return Argument(name, ArgumentKind.REST if name != named else kind, value, name in _SECRETS)


# fmt: off
TABLE: tuple[ClassicCommand, ...] = (
    command(
        "auth [USER] [PWD...]", "Authenticates this connection as the admin.",
        response="valid auth|invalid auth", show=messages.authenticated,
    ),
    command(
        "use-db|use DB USER_OR_TOKEN [TOKEN...]",
        "Selects a database with its token, as one of its users, or (as jwt) with a signed token.",
        missing=None,
    ),
    command(
        "create-db DB TOKEN [STRATEGY=none]",
        "Creates a database; the strategy for conflicts is none, newer or arbiter.",
        "create-db must be followed by a token", response="create-db success",
        show=fixed(DATABASE_CREATED),
    ),
    command(
        "drop-db DB",
        "Removes a database and all its data; closes connections that watch a key of it.",
        show=fixed(b"drop-db success"),
    ),
    command("get KEY", "Reads a key.", response="value VALUE|value <Empty>", show=messages.value),
    command(
        "get-safe KEY", "Reads a key and its version.", response="value-version VERSION VALUE",
        show=messages.value_and_version, operation="get",
    ),
    write("set KEY [VALUE...]", "set", "Sets a key."),
    write(
        "set-safe KEY VERSION [VALUE...]", "set",
        "Sets a key if its version is not higher than VERSION. Versions restart when a key is"
        " removed: set it to an empty value instead.",
        "set-safe must be followed by a version and key",
    ),
    write(
        "increment KEY [N=1]", "increment",
        "Adds N (by default 1) to a key that holds an integer.",
    ),
    write("remove KEY", "remove", "Removes a key."),
    command(
        "keys|ls [PATTERN]",
        "Lists all keys, or those that begin with x (x*), end with x (*x) or contain x (x).",
        response="keys ,KEY,KEY|keys ", show=names(b"keys"),
    ),
    command(
        "watch KEY", "Reports each change of a key, or of all keys that begin with x (x*).",
    ),
    command("unwatch KEY", "Ends the watch of a key or pattern."),
    command("unwatch-all", "Ends all watches of this connection on the database."),
    command(
        "arbiter", "Makes this connection an arbiter: it receives all open conflicts.",
        show=messages.conflicts,
    ),
    command("resolve OPID DB KEY VERSION [VALUE...]", "Resolves a conflict, as an arbiter."),
    command(
        "create-user NAME TOKEN", "Creates a user, or gives one a new token.",
        "create-user must contain a name and a token",
    ),
    command(
        "set-permissions NAME LIST...",
        "Sets what a user (or all) may do, for example: rwxl cards/*,=title|i =count",
        "permission list is mandatory",
    ),
    command("drop-user NAME", "Removes a user, and closes its connections."),
    command("list-users", "Lists the users of the selected database.", show=names(b"users-list")),
    command(
        "get-permissions NAME", "Shows what a user (or all) may do.", show=messages.permissions,
    ),
    command(
        "set-token keep|close USER_OR_TOKEN [TOKEN]",
        "Gives the database or a user a new token; their connections are kept or closed.",
    ),
    command(
        "set-signing-keys keep|close KEYS...",
        "Sets the keys for signed tokens: a JWK set, a secret of 32 bytes or more, or none.",
    ),
    command(
        "get-signing-keys", "Lists the algorithms and names of signing keys.",
        show=names(b"signing-keys"),
    ),
    command(
        "snapshot [RECLAIM] [DB|DB...]",
        "Writes snapshots of databases to storage; the default is the selected one.",
    ),
    command(
        "cluster-state [json]",
        "Lists the members of the replica set and their roles; json adds all details.",
        show=messages.set_state,
    ),
    command("metrics-state", "Shows counters of this node.", show=messages.metrics),
    command("oplog-state", "Shows what the log of this node holds.", show=messages.log_state),
    command(
        "oplog-clean [KEEP_BYTES=0]",
        "Takes snapshots and empties the log of this node. With KEEP_BYTES, only shortens the log "
        "to that size, as far as the current snapshots contain it.",
        show=formatted(b"oplog-clean %d bytes"),
    ),
    command(
        "debug [WHAT] [json]",
        "Shows pending-ops, pending-conflicts, list-dbs [json], elections or process-info; "
        "force-election starts an election.",
        show=messages.debug,
    ),
    command(
        "backup-begin [DB|DB...]", "Begins a backup, by default of everything; use nun-db backup.",
        show=formatted(b"backup %d %d"),
    ),
    command("backup-read ID", "Returns the next chunk of a backup.", show=messages.backup_piece),
    command("backup-drop ID", "Cancels a backup."),
    command(
        "restore-begin MODE [DB|DB...]",
        "Begins a restore in a mode such as new, force or merge; use nun-db restore.",
        show=messages.values("restore"),
    ),
    command("restore-write ID BASE64...", "Restores the next chunk of a backup."),
    command(
        "restore-commit ID", "Completes a restore: all its databases appear at once.",
        show=messages.values("restored"),
    ),
    command("restore-drop ID", "Cancels a restore."),
    command(
        "restore-find ID DB FILE|FILE", "Lists the files, given as id:size, that are not stored.",
        show=messages.missing_files,
    ),
    command(
        "restore-file ID DB FILE SIZE OFFSET [BASE64...]", "Restores a chunk of a file.",
        show=messages.values("file-offset"),
    ),
    command("restore-discard ID DB FILE", "Deletes a damaged file, which a restore then replaces."),
    command("files-read DB FILE OFFSET", "Returns a chunk of a file.", show=messages.file_chunk),
    command("files-hold NAME", "Postpones the deletion of files by two minutes, for a backup."),
    command("files-release NAME", "Ends a hold."),
    command(
        "files-purge DB", "Deletes the files that no key has; use nun-db files purge.",
        show=messages.values("purged"),
    ),
    command(
        "files-cancel DB", "Deletes unfinished uploads; use nun-db files purge --unfinished.",
        show=messages.values("purged"),
    ),
    command("files-adopt", "Takes over the file store; use nun-db files adopt."),
    command(
        "replay DB-ID STAMP VERSION KEY64 [VALUE64] [LIFETIME64]",
        "Replays an entry that a failover has discarded; use nun-db oplog replay.",
    ),
    command(
        "link-db DB URLS USER TOKEN",
        "Links a database with the one of the same name at another site; URLS is comma-separated.",
    ),
    command(
        "unlink-db DB LINK",
        "Removes a link, by its name in link-state; the name all makes it a plain database again.",
    ),
    command(
        "link-state DB", "Shows the links of a database, with their lag and their problems.",
        response="link-state JSON", show=messages.link_state,
    ),
    command(
        "conflicts DB [AFTER]", "Lists the keys that linked sites have written concurrently.",
        response="conflicts JSON", show=messages.conflict_list,
    ),
    command("list-commands", "Lists the names of all commands.", show=names(b"commands-list")),
    command(
        "help [WORD]", "Explains commands, one line each.", response="help TEXT",
        show=messages.help_lines,
    ),
    command("ping", "Tests the connection.", response="pong", show=fixed(b"pong")),
    command(
        "write-concern [CONCERN...]",
        "Shows or sets what writes wait for: primary or majority, with milliseconds; or default.",
        response="write-concern TEXT", show=messages.write_concern,
    ),
    command(
        "read-concern CONCERN",
        "Sets how current the reads of this connection must be: local or linearizable.",
    ),
    command("full-sync", "Replaces the state of this node, a secondary, with that of its primary."),
    command(
        "declare-directory WHAT",
        "Tells a node with a copied data directory what that is: moved, or a copy.",
    ),
    command("join ADDRESS", "Adds the node at an address to the replica set.", cluster=True),
    command("leave ADDRESS", "Removes a member from the replica set.", cluster=True),
    _ignored("replicate-join [NODE]"),
    _ignored("replicate-leave [NODE]"),
    command("set-primary [NODE]", "Starts an election.", cluster=True),
    command("set-secoundary [NODE]", "Makes this node step down.", cluster=True),
    command(
        "election WHAT [REST...]", "win starts an election; candidate and alive are ignored.",
        "election must be followed by candidate, alive or win", cluster=True,
    ),
    _ignored("replicate-since NODE POSITION"),
    command(
        "rp OPID COMMAND...", "Runs a command that another node has forwarded.", operation="ignore",
        cluster=True,
    ),
    _ignored("ack OPID NODE"),
    write("replicate DB KEY VERSION [VALUE...]", "set", "Sets a key of a database.", cluster=True),
    write("replicate-remove DB KEY", "remove", "Removes a key of a database.", cluster=True),
    write(
        "replicate-increment DB KEY [N=1]", "increment", "Adds to a key of a database.",
        cluster=True,
    ),
    command(
        "replicate-snapshot DB|DB [RECLAIM=false]", "Writes snapshots of databases to storage.",
        cluster=True,
    ),
)
# fmt: on


BY_WORD = {word.encode(): command for command in TABLE for word in (command.word, *command.aliases)}
"""All commands, by name and by alias."""


def help_line(command: ClassicCommand) -> str:
    """Return the line that the ``help`` command shows for a command."""
    also = f" (also: {', '.join(command.aliases)})" if command.aliases else ""
    return f"{command.synopsis}: {command.help}{also}"
