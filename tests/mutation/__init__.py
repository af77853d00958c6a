"""Mutation testing: `make mutate`, which CONTRIBUTING.md describes."""
