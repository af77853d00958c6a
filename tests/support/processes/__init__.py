"""Real nodes and clients in child processes, for the integration tests and the benchmarks."""
