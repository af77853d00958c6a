"""Puts the manual into the wheel. All other settings of the build are in pyproject.toml.

Mapping ``docs`` to a package there would make an editable installation use an import hook, behind
which Twisted finds no plugins.
"""

from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildWithManual(build_py):
    """Copies the pages of ``docs`` to ``nuntwist/docs``."""

    def run(self) -> None:
        """Build the package, and add the pages unless the installation is editable."""
        super().run()
        if self.editable_mode:
            return
        for page in Path("docs").rglob("*.md"):
            target = Path(self.build_lib, "nuntwist", page)
            self.mkpath(str(target.parent))
            self.copy_file(str(page), str(target))


setup(cmdclass={"build_py": BuildWithManual})
