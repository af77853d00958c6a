"""``nun-db pack``: the npm package, built from the JavaScript that is installed with nuntwist."""

import gzip
import io
import json
import tarfile
from pathlib import Path
from typing import Final

import click

from nuntwist.base.version import __version__
from nuntwist.cli.app.options import folder_argument
from nuntwist.cli.output import CliError, say

PACKAGE_FILE: Final = f"nuntwist-{__version__}.tgz"
"""The name that ``npm pack`` would give to the package."""


def npm_package() -> bytes:
    """Return the npm package as a gzipped tar file.

    The file has no timestamps or owners, so that its bytes are reproducible: a project's lock file
    records their checksum.
    """
    root = Path(__file__).parents[2] / "web"
    manifest = json.loads((root / "package.json").read_bytes())
    paths = set()
    for pattern in ("package.json", "LICENSE", "README.md", *manifest["files"]):
        for match in root.glob(pattern):
            paths.update([match, *match.rglob("*")])
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for path in sorted(filter(Path.is_file, paths)):
            content = path.read_bytes()
            header = tarfile.TarInfo(f"package/{path.relative_to(root).as_posix()}")
            header.size = len(content)
            archive.addfile(header, io.BytesIO(content))
    return gzip.compress(output.getvalue(), mtime=0)


@click.command()
@folder_argument
def pack(folder: Path) -> None:
    """Write the npm package into DIR, and print the file's path, for npm install."""
    target = folder / PACKAGE_FILE
    try:
        target.write_bytes(npm_package())
    except OSError as error:
        raise CliError(f"{target} cannot be written: {error.strerror}.") from None
    say(str(target))
