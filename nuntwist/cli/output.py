"""What ``nun-db`` prints: answers on standard output, sentences and progress on standard error.

Answers are UTF-8 whatever the locale says. ``main`` handles an output that cannot be written.
"""

from __future__ import annotations

import contextlib
import signal
import sys
from collections.abc import Iterator
from typing import Any

import click

from nuntwist.errors import NuntwistError


class CliError(NuntwistError):
    """The work cannot be done; the text is one sentence for the user."""


def say(line: str) -> None:
    """Print a line."""
    write(f"{line}\n".encode("utf-8", "replace"))


def write(data: bytes) -> None:
    """Write bytes to standard output, which is buffered."""
    if sys.stdout is None:
        raise CliError("Cannot write the answer: standard output is closed.")
    sys.stdout.buffer.write(data)


def flush() -> None:
    """Write what is buffered."""
    if sys.stdout is not None:
        sys.stdout.flush()


def complain(sentence: str) -> int:
    """Print a sentence on standard error, after all output so far; return the exit status."""
    for act in (flush, lambda: print(sentence, file=sys.stderr, flush=True)):
        # If printing fails, the exit status still reports the error.
        with contextlib.suppress(OSError):
            act()
    return 1


def progress(label: str, length: int) -> Any:
    """Make a progress bar, which is shown if standard error is a terminal.

    :param length: the expected work.
    """
    hidden = sys.stderr is None or not sys.stderr.isatty()
    return click.progressbar(
        length=max(length, 1), label=label, show_pos=True, file=sys.stderr, hidden=hidden
    )


@contextlib.contextmanager
def interruptible(sentence: str) -> Iterator[None]:
    """Turn Ctrl-C and SIGTERM into an error, after the work has cleaned up.

    :param sentence: what the interruption means for the data.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    except KeyboardInterrupt:
        raise CliError(sentence) from None


def shown(text: str) -> str:
    """A name as it can be printed."""
    return "".join(c if c.isprintable() else "?" for c in text) or "''"
