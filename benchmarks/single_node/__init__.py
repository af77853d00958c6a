"""Benchmarks of one node: throughput, memory, durability and snapshots."""
