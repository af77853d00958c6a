"""The files from which the package is built."""

from __future__ import annotations

SOURCES = ("nuntwist", "twisted", "pyproject.toml", "constraints.txt", "README.md", "LICENSE")
