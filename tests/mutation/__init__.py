"""Mutation testing: `make mutate`, which docs/testing.md describes."""
