"""``nun-db init``: writes a new application from a template."""

import os
import shlex
from pathlib import Path
from typing import Final

import click

from nuntwist.cli.accounts.extra import require_extra
from nuntwist.cli.app.pack import PACKAGE_FILE, npm_package
from nuntwist.cli.app.types import write_types
from nuntwist.cli.output import CliError, printable, remark, say

TEMPLATES: Final = Path(__file__).with_name("templates")
_COPY_SOURCES: Final = b"COPY . .\n"
_COPY_BUILT: Final = b"COPY --from=pages /app .\n"


@click.command()
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--template",
    type=click.Choice(["plain", "react"]),
    default="plain",
    help="plain needs no build step; react uses Vite and TypeScript",
)
@click.option(
    "--accounts",
    is_flag=True,
    help="Visitors can sign up with a mailed code, and share their notes by address",
)
def init(folder: Path, template: str, accounts: bool) -> None:
    """Write a small working application into DIR. If one of its files exists, write nothing."""
    files = _files(template, accounts=accounts)
    existing = [name for name in (*files, "schema.d.ts") if os.path.lexists(folder / name)]
    if existing:
        raise CliError(printable(f"Nothing was written: {folder} has {', '.join(existing)}."))
    try:
        for name, content in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(content)
    except OSError as error:
        raise CliError(printable(f"{folder} cannot be written: {error.strerror}.")) from None
    write_types(folder)
    say(printable(f"Created an application in {folder.resolve()}. To run it:"))
    if folder.resolve() != Path.cwd():
        say(printable(f"  cd {shlex.quote(str(folder))}"))
    if "package.json" in files:
        say("  npm install")
    say("  nun-db dev")
    if accounts:
        try:
            require_extra()
        except CliError as error:
            remark(str(error))


def _files(template: str, *, accounts: bool) -> dict[str, bytes]:
    """Return the contents of a new application, by relative path.

    The files of ``plain`` are the base, and those of ``react`` and ``accounts`` replace some of
    them. The page is in ``public/`` without a build step, and in ``src/`` with one.
    """
    files = _read_template("plain")
    unused_page = "src/"
    if template == "react":
        unused_page = "public/"
        react = _read_template("react")
        react["Dockerfile"] += files["Dockerfile"].replace(_COPY_SOURCES, _COPY_BUILT)
        react["dockerignore"] = files["dockerignore"] + react["dockerignore"]
        files |= react
        files["src/style.css"] = files["public/style.css"]
        files[PACKAGE_FILE] = npm_package()
        manifest = files["package.json"]
        files["package.json"] = manifest.replace(b"PACKAGE_FILE", PACKAGE_FILE.encode())
    if accounts:
        files |= _read_template("accounts")
        requirements = files["requirements.txt"]
        files["requirements.txt"] = requirements.replace(b"\nnuntwist", b"\nnuntwist[accounts]")
    # The template stores these files without a leading dot, because packaging tools omit dotfiles.
    for name in ("gitignore", "dockerignore"):
        files[f".{name}"] = files.pop(name)
    return {name: content for name, content in files.items() if not name.startswith(unused_page)}


def _read_template(template: str) -> dict[str, bytes]:
    source = TEMPLATES / template
    return {
        str(path.relative_to(source)): path.read_bytes()
        for path in sorted(source.rglob("*"))
        if path.is_file() and "__pycache__" not in path.parts
    }
