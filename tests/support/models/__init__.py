"""Plain reference implementations, with which tests compare the answers of a node."""
