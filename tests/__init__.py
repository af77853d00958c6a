"""The tests of nuntwist; docs/testing.md describes the folders."""
