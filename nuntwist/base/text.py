"""Turns the bytes of a user's file into text, and says which characters belong in a line of text.

The client uses it too, so it imports no other part of nuntwist.
"""

_SPACES = ["\xa0", "\u1680", *map(chr, range(0x2000, 0x200B)), "\u202f", "\u205f", "\u3000"]
_JOINERS = "\N{ZWNJ}\N{ZWJ}\N{WORD JOINER}\N{MONGOLIAN VOWEL SEPARATOR}"
_BREAK_HINTS = "\N{SOFT HYPHEN}\N{ZERO WIDTH SPACE}"
_DIRECTION_MARKS = "\N{LEFT-TO-RIGHT MARK}\N{RIGHT-TO-LEFT MARK}\N{ARABIC LETTER MARK}"
"""These act like a letter of their direction. Unlike overrides, they cannot reverse a word."""
_FLAG_TAGS = [chr(0xE0000 + code) for code in b"0123456789abcdefghijklmnopqrstuvwxyz\x7f"]
"""These spell the region in the emoji of a flag such as Scotland's (Unicode, UTS #51)."""
_ORDINARY = frozenset([*_SPACES, *_JOINERS, *_BREAK_HINTS, *_DIRECTION_MARKS, *_FLAG_TAGS])
"""Stored rules may have these. An addition needs an entry in ``NEW_SETTINGS``."""


class NotText(ValueError):
    """A file is not UTF-8 text. The message names the file and the line, and quotes nothing."""

    @classmethod
    def at(cls, name: str, line: int) -> NotText:
        """Create the error for a line of the file with this name."""
        return cls(f"{name} is not UTF-8 text (line {line})")


def is_ordinary(character: str) -> bool:
    """Whether a character belongs in a line of text, and cannot break the line or control a
    terminal. ``str.isprintable`` is too strict: it excludes every space but that of ASCII, and the
    invisible characters that Persian, Thai or emoji need."""
    return character.isprintable() or character in _ORDINARY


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
    raise NotText.at(name, first_line + line_breaks)
