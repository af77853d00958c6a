"""These tests use the fixtures that start real nodes."""

from tests.support.processes.fixtures import default_ports, node, shared, start
from tests.support.processes.platforms import raise_file_limit

__all__ = ["default_ports", "node", "shared", "start"]

# Some tests open thousands of sockets, and macOS starts a shell with a limit of 256 files.
raise_file_limit()
