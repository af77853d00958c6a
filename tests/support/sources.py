"""The files from which the package is built."""

SOURCES = (
    "nuntwist",
    "twisted",
    "docs",
    "pyproject.toml",
    "setup.py",
    "constraints.txt",
    "README.md",
    "LICENSE",
)
