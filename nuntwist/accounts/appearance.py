"""The name and the style sheet of an application, for the sign-in forms and e-mails.

Both come from the table ``[auth.accounts]`` of its ``rules.toml``, which the node validates.
"""

import tomllib
from pathlib import Path

from django.conf import settings
from django.http import HttpRequest

from nuntwist.accounts import static_files
from nuntwist.base.text import decode_text, is_ordinary


class Appearance:
    """Reads an application's name and style sheet from its ``rules.toml``, and reads them again
    when a deployment replaces that file."""

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory
        self._version: object = None
        self._values: dict[str, str] = {}

    def values(self) -> dict[str, str]:
        """Return ``name`` and ``stylesheet``, if they are set. If the file is missing or invalid,
        return the last values that were read."""
        if self._directory is None:
            return {}
        path = self._directory / "rules.toml"
        try:
            status = path.stat()
            version = (status.st_ino, status.st_ctime_ns, status.st_size)
            if version != self._version:
                self._values = _parse(decode_text(path.read_bytes(), path.name))
                self._version = version
        except OSError, ValueError:
            # Keep the previous values; the node reports what is wrong with the file.
            pass
        return self._values


def _parse(rules: str) -> dict[str, str]:
    auth = tomllib.loads(rules).get("auth", {})
    table = auth.get("accounts", {}) if isinstance(auth, dict) else None
    if not isinstance(table, dict):
        raise ValueError("auth.accounts is not a table")
    values = {key: table[key] for key in ("name", "stylesheet") if key in table}
    if not all(isinstance(text, str) and all(map(is_ordinary, text)) for text in values.values()):
        raise ValueError("a value of auth.accounts is not one line of text")
    return values


current = Appearance(settings.CONFIG.app)


def template_variables(request: HttpRequest) -> dict[str, object]:
    """Return the application's name and style sheet, and the settings that the forms show."""
    return {
        "application": current.values(),
        "has_passwords": settings.CONFIG.passwords,
        "static_version": static_files.VERSION,
        "sign_up": settings.CONFIG.sign_up,
    }
