"""The tests of nuntwist; docs/test-suite.md describes the folders."""
