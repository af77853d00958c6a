"""Mutation testing: `make mutate`, which docs/test-suite.md describes."""
