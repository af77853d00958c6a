"""Writes the Caddyfile, systemd units, settings and scripts that serve an application on a
domain."""

import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from string import Template
from typing import Final

import click

from nuntwist.cli.app.folder import checked_rules
from nuntwist.cli.app.options import database_option, folder_argument
from nuntwist.cli.output import CliError, printable, say
from nuntwist.model.access.rules import parser

TEMPLATES: Final = Path(__file__).with_name("templates")
DEFAULT_OUTPUT: Final = ".domain"
"""The default output folder. Its name starts with a dot, because ``nun-db dev`` ignores changes in
hidden folders, and they are left out when the application is deployed."""
_NODE_FILES: Final = (
    "Caddyfile",
    "activate-release",
    "install",
    "node.env",
    "nun-db",
    "systemd/nuntwist.service",
    "systemd/nuntwist-backup.service",
    "systemd/nuntwist-backup.timer",
    "systemd/settings-backup.service",
)
_ACCOUNTS_FILES: Final = (
    "accounts.env",
    "systemd/accounts.service",
    "systemd/accounts-backup.service",
)
# The settings files are not world-readable, because an operator may add a secret to them.
_MODES: Final = {
    "activate-release": 0o755,
    "install": 0o755,
    "nun-db": 0o755,
    "node.env": 0o600,
    "accounts.env": 0o600,
}
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DOMAIN: Final = re.compile(rf"(?P<host>(?:{_LABEL}\.)*{_LABEL})(?::(?P<port>[1-9][0-9]{{0,4}}))?")
_DATABASE: Final = re.compile(r"[A-Za-z0-9_.-]+")
"""Matches the database names that need no quotes in a settings file."""


class _CommentTemplate(Template):
    """A template whose placeholders are comments, so that the file also works unmodified::

        # nun-db domain: insert $NAME
        # nun-db domain: replace the next line with $NAME

    Any other ``$`` belongs to Caddy, systemd or the shell, and stays.
    """

    # Template requires these four groups. It takes a name from either ``named`` or ``braced``.
    pattern = re.compile(
        r"^\t*# nun-db domain:(?:"
        r" insert \$(?P<named>\w+)\n"
        r"| replace the next line with \$(?P<braced>\w+)\n.+\n"
        r"|(?P<escaped>(?!))"  # This never matches, because nothing needs an escape.
        r"|(?P<invalid>))",
        re.MULTILINE,
    )


@click.command()
@click.argument("address", metavar="DOMAIN")
@folder_argument
@database_option
@click.option(
    "--output",
    "-o",
    metavar="FOLDER",
    type=click.Path(file_okay=False, path_type=Path),
    help=f"Where to write the files  [default: DIR/{DEFAULT_OUTPUT}]",
)
@click.option("--tls-internal", is_flag=True, help="Get the certificate from Caddy's own authority")
@click.option("--force", is_flag=True, help="Replace files that differ")
def domain(
    address: str, folder: Path, name: str, output: Path | None, tls_internal: bool, force: bool
) -> None:
    """Write the files that serve the application in DIR at https://DOMAIN, with Caddy and systemd.

    The files include those of the accounts server if the rules use accounts. This command installs
    nothing: it prints the next steps.
    """
    address = _checked_domain(address)
    if not _DATABASE.fullmatch(name):
        raise CliError("The name of the database may have only letters, digits, _, . and - here.")
    has_accounts = _uses_accounts(checked_rules(folder))
    files = domain_files(address, name, has_accounts=has_accounts, tls_internal=tls_internal)
    output = output or folder / DEFAULT_OUTPUT
    _write(output, files, force)
    say(printable(f"Wrote the files for https://{address} into {output}."))
    say("As root on the server, with Caddy, nuntwist in /opt/nuntwist and a release in /srv/app:")
    say(printable(f"  {shlex.quote(str(output.absolute() / 'install'))}"))
    if has_accounts:
        say("  editor /etc/nuntwist/accounts.env    # set ACCOUNTS_SIGN_UP and ACCOUNTS_MAIL")
    say("  activate-release NAME    # serves /srv/app/NAME")
    if not has_accounts:
        say("If the application gets accounts later, add --force and repeat all of this.")


def domain_files(
    address: str, database: str, *, has_accounts: bool, tls_internal: bool
) -> dict[str, str]:
    """Return the contents of the files for a domain, by relative path.

    :param address: a valid domain, with or without a port.
    """
    names = _NODE_FILES + _ACCOUNTS_FILES if has_accounts else _NODE_FILES
    # With a custom port, disable the redirect from HTTP to HTTPS, because it would need port 80,
    # which only root may open.
    global_options = "\tauto_https disable_redirects\n" if ":" in address else ""
    programs = "caddy,accounts" if has_accounts else "caddy"
    lines_by_file = {
        "Caddyfile": {
            "global_options": global_options,
            "site": f"{address} {{\n",
            "tls": "\ttls internal\n" if tls_internal else "",
        },
        "node.env": {
            "database": f"NUN_APP_DB={database}\n",
            "reservation": f"NUN_RESERVE_MEMORY_FOR={programs}\n",
        },
        "accounts.env": {
            "origin": f"ACCOUNTS_ORIGIN=https://{address}\n",
            "database": f"ACCOUNTS_DATABASE={database}\n",
        },
        "systemd/nuntwist.service": {
            "accounts_proxy": "Environment=NUN_ACCOUNTS_PROXY=on\n" if has_accounts else "",
        },
    }
    return {name: _fill(name, lines_by_file.get(name, {})) for name in names}


def _fill(name: str, lines: Mapping[str, str]) -> str:
    """Return the text of a template with its placeholders filled in.

    :param lines: for each placeholder, a line with its line break, or an empty string.
    :raise ValueError: if the template has other placeholders, or a malformed one.
    """
    template = _CommentTemplate((TEMPLATES / name).read_text())
    if mismatched := lines.keys() ^ set(template.get_identifiers()):
        raise ValueError(f"{name} has missing or unknown placeholders: {sorted(mismatched)}")
    return template.substitute(lines)


def _uses_accounts(text: str) -> bool:
    """Whether the given access rules use the accounts server: they have ``[auth.accounts]``, or
    list the server's URL as a token issuer."""
    rules = parser.parse(text, allow_loopholes=True)
    return rules.accounts or any(
        provider.name == "account" and provider.issuers[0].endswith("/accounts")
        for provider in rules.providers
    )


def _checked_domain(address: str) -> str:
    """Return a domain as browsers write it in an origin: in lower case and without port 443."""
    match = _DOMAIN.fullmatch(address.lower()) if address.isascii() else None
    # Refuse port 80, because Caddy would serve it without TLS.
    if not match or len(match["host"]) > 253 or match["port"] == "80":
        raise CliError(
            "DOMAIN must be a name such as app.example.com or localhost:8443,"
            " in ASCII and without https://, a path or port 80."
        )
    if int(match["port"] or 443) > 65535:
        raise CliError("The port of DOMAIN must be at most 65535.")
    return match[0].removesuffix(":443")


def _write(output: Path, files: dict[str, str], force: bool) -> None:
    """Write the files into a folder. Without ``force``, write none if one exists and differs."""
    different = [
        name
        for name, text in files.items()
        if (output / name).exists() and (output / name).read_bytes() != text.encode()
    ]
    if different and not force:
        raise CliError(
            printable(
                f"Nothing was written: {output} has another {', '.join(different)};"
                " --force replaces files that differ."
            )
        )
    try:
        for name, text in files.items():
            path = output / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode())
            os.chmod(path, _MODES.get(name, 0o644))
    except OSError as error:
        raise CliError(printable(f"{output} cannot be written: {error.strerror}.")) from None
