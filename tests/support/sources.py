"""The files from which the package is built."""

from __future__ import annotations

SOURCES = ("nuntwist", "twisted", "pyproject.toml", "README.md", "LICENSE")
