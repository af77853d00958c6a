"""Test suites for the operation log, which no plugin can replace."""
