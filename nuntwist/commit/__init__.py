"""Commits batches to the log, and schedules the work of a node."""
