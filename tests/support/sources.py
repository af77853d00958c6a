"""The files from which the package is built."""

SOURCES = ("nuntwist", "twisted", "pyproject.toml", "constraints.txt", "README.md", "LICENSE")
