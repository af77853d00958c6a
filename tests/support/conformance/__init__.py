"""Conformance tests for the stores of uploaded files, which plugins cannot replace."""
