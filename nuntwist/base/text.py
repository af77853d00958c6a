"""Turns the bytes of a user's file into text. Every reader of such a file uses this module.

The client uses it too, so it imports no other part of nuntwist.
"""

from __future__ import annotations


class NotText(ValueError):
    """A file is not UTF-8 text. The message names the file and the line, and quotes nothing."""


def decode_text(data: bytes, name: str, first_line: int = 1) -> str:
    """Decode UTF-8, and drop the byte order mark that many programs on Windows write.

    :param name: the name of the file, for the error.
    :param first_line: the number of the line at which ``data`` begins, if it is a part of the file.
    :raise NotText: if the bytes are invalid, or include a NUL, which no text file has.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line_breaks = error.object.count(b"\n", 0, error.start)
    else:
        if "\0" not in text:
            return text
        line_breaks = text.count("\n", 0, text.index("\0"))
    raise NotText(f"{name} is not UTF-8 text (line {first_line + line_breaks})")
