"""Benchmarks of several nodes or processes: replication, failover, external log engines (NATS and
PostgreSQL), and linked databases."""
