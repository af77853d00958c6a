"""Reads the rules in an application's folder."""

from pathlib import Path

from nuntwist.app.folder import RULES_FILE
from nuntwist.cli.output import CliError, printable
from nuntwist.cli.rule_lines import check_rules, read_rules


def checked_rules(folder: Path) -> str:
    """Return the text of an application's rules. They may have loopholes, because only the node
    knows whether they are new.

    :raise CliError: if the rules are missing or invalid.
    """
    file = folder / RULES_FILE
    if not file.is_file():
        raise CliError(printable(f"There is no {file}; nun-db init creates an application."))
    text = read_rules(str(file))
    check_rules(str(file), text, allow_loopholes=True)
    return text
