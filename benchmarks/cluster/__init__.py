"""Benchmarks of several nodes: replication, failover, engines, workers and links."""
