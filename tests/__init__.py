"""The tests of nuntwist; CONTRIBUTING.md describes the folders."""
