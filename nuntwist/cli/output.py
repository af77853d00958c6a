"""The output of ``nun-db``: results on standard output, errors and progress on standard error.

Results are UTF-8 regardless of the locale. ``main`` handles errors in writing them.
"""

import contextlib
import select
import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import click
lazy from msgspec import json

from nuntwist.base.addresses import hide_credentials
from nuntwist.base.text import is_ordinary
from nuntwist.errors import NodeError


class CliError(NodeError):
    """A subcommand has failed; the message is one sentence for the user."""


def say(line: str) -> None:
    """Print a line on standard output."""
    write(f"{line}\n".encode("utf-8", "replace"))


def say_json(value: object) -> None:
    """Print a value as one line of JSON."""
    say(printable(json.encode(value).decode()))


def say_table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print rows in aligned columns; None is printed as a dash."""
    lines = [
        head,
        *(["-" if cell is None else printable(str(cell)) for cell in row] for row in rows),
    ]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        say("  ".join(map(str.ljust, line, widths, strict=True)).rstrip())


def write(data: bytes) -> None:
    """Write bytes to standard output, which is buffered."""
    if sys.stdout is None:
        raise CliError("Cannot write the output: standard output is closed.")
    sys.stdout.buffer.write(data)


def flush() -> None:
    """Flush standard output, unless it is closed."""
    if sys.stdout is not None:
        sys.stdout.flush()


def is_output_closed() -> bool:
    """Whether standard output is a pipe or a terminal whose other end is closed."""
    if sys.stdout is None:
        return True
    poll = select.poll()
    poll.register(sys.stdout, select.POLLERR | select.POLLHUP)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))


def complain(sentence: str) -> int:
    """Print a sentence on standard error; return 1, the exit status of a failure."""
    remark(sentence)
    return 1


def remark(sentence: str) -> None:
    """Flush standard output, then print a sentence on standard error."""
    for act in (flush, lambda: print(sentence, file=sys.stderr, flush=True)):
        # If printing fails, the exit status still reports the error.
        with contextlib.suppress(OSError):
            act()


def progress(label: str, length: int, step: int = 1) -> Any:
    """Create a progress bar, which is shown if standard error is a terminal.

    :param length: the total number of steps, such as bytes or keys.
    :param step: the number of steps after which the bar is drawn again.
    """
    hidden = sys.stderr is None or not sys.stderr.isatty()
    return click.progressbar(
        length=max(length, 1),
        label=label,
        show_pos=True,
        file=sys.stderr,
        hidden=hidden,
        update_min_steps=step,
    )


class CommandInterrupted(CliError):
    """The user has ended the command with Ctrl-C or SIGTERM."""


@contextlib.contextmanager
def interruptible(sentence: str) -> Iterator[None]:
    """Turn Ctrl-C and SIGTERM into a CliError, after the ``with`` block has cleaned up. In a
    program that lets Ctrl-C end it at once, SIGTERM does so too.

    :param sentence: the error message, which says in what state the data is left.
    """
    if signal.getsignal(signal.SIGINT) is not signal.SIG_DFL:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    except KeyboardInterrupt:
        raise CommandInterrupted(sentence) from None


def printable(text: str) -> str:
    """Replace unprintable characters with JSON's Unicode escapes, so that stored text cannot inject
    terminal escape sequences. If the text is compact JSON, it remains valid and has the same
    value. Ordinary text stays as it is, so that a printed path, key or command can be pasted."""
    if text.isprintable():
        return text
    return "".join(c if is_ordinary(c) else _escaped(c) for c in text)


def _escaped(character: str) -> str:
    units = character.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
    return "".join(f"\\u{unit}" for unit in units)


def size(number: int) -> str:
    """Format a number of bytes as B, KiB, MiB or GiB."""
    for power, unit in ((30, "GiB"), (20, "MiB"), (10, "KiB")):
        if number >> power:
            return f"{number / (1 << power):.1f} {unit}"
    return f"{number} B"


def shown(text: str) -> str:
    """Return a name with its unprintable characters replaced by "?", and without the password of a
    URL that was given in place of a file."""
    if "://" in text:
        text = hide_credentials(text)
    return "".join(c if is_ordinary(c) else "?" for c in text) or "''"
