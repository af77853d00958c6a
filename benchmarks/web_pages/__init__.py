"""Benchmarks of what web pages do: writes under rules, watches, crowds and attacks."""
