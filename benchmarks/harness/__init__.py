"""What all benchmarks use: servers, load generators, figures and reports."""
