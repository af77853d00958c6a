"""These tests use the fixtures that start real nodes."""

from tests.support.fixtures import default_ports, node, shared, start

__all__ = ["default_ports", "node", "shared", "start"]
