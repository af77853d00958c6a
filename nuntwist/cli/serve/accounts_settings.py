"""Selects and checks the environment of the accounts server."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from nuntwist.accounts import config as accounts_config
from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.output import CliError, remark
from nuntwist.client.env_file import ENV_FILE, read_variables
from nuntwist.client.errors import Invalid

_INHERITED: Final = re.compile(
    r"(ACCOUNTS_|LC_|PYTHON|SSL_CERT_)\w+|(?i:(https?|no)_proxy)|NUN_APP|NUN_APP_DB"
    r"|NUN_SET_NAME|HOME|LANG|LD_LIBRARY_PATH|PATH|REQUESTS_CA_BUNDLE|TMPDIR|TZ"
)
"""The variables that the accounts server inherits. Any other may hold a secret."""
_SIGN_UP_LINE: Final = re.compile(rb"(?m)^[^#\n]*ACCOUNTS_SIGN_UP")


def accounts_environment(of_node: Mapping[str, str]) -> dict[str, str]:
    """Return the part of the node's environment that the accounts server gets.

    :raise NodeError: if a setting is missing, invalid or unfit for production.
    """
    require_extra()
    environment = {name: text for name, text in of_node.items() if _INHERITED.fullmatch(name)}
    if location := accounts_config.postgres_location(of_node):
        environment[location.variable] = location.url
        environment.pop("ACCOUNTS_DATA", None)
        # These variables of libpq supply what the URL leaves out.
        environment |= {name: text for name, text in of_node.items() if name.startswith("PG")}
    elif not environment.get("ACCOUNTS_DATA"):
        environment["ACCOUNTS_DATA"] = os.path.join(of_node["NUN_DBS_DIR"], "accounts")
    if environment.get("ACCOUNTS_MAIL", "") in ("", "print"):
        raise CliError(
            "Set ACCOUNTS_MAIL to a mail server, such as smtp+starttls://USER:PASSWORD@HOST."
        )
    _refuse_ignored_sign_up(environment)
    config = accounts_config.read(environment)
    # This includes a trial on a loopback address, whose volume may later serve a public origin.
    if isinstance(config.store, Path) and not accounts_config.has_accounts(config.store):
        accounts_config.require_sign_up(environment)
    if config.is_development:
        remark("Warning: ACCOUNTS_ORIGIN is a loopback address, so accounts have no rate limits.")
    return environment | accounts_config.MALLOC_VARIABLES


def _refuse_ignored_sign_up(environment: Mapping[str, str]) -> None:
    """Raise ``CliError`` if sign-up would be open although the application's ``.env`` limits it."""
    if "ACCOUNTS_SIGN_UP" in environment or "NUN_APP" not in environment:
        return
    if _may_restrict_sign_up(Path(environment["NUN_APP"], ENV_FILE)):
        raise CliError(
            f"Set ACCOUNTS_SIGN_UP in the environment: serve takes no settings from {ENV_FILE}, so"
            " anybody could sign up."
        )


def _may_restrict_sign_up(file: Path) -> bool:
    with suppress(Invalid):
        return read_variables(file).get("ACCOUNTS_SIGN_UP", "open") != "open"
    # The file is meant for development, so a mistake in it matters only if it may hide the setting.
    with suppress(OSError):
        # In a file of UTF-16, a NUL follows each letter.
        return _SIGN_UP_LINE.search(file.read_bytes().replace(b"\0", b"")) is not None
    return False
