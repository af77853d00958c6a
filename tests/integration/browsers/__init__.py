"""This folder is a package, so that its browsers exit after its last test."""
