"""Files, requests and certificates that tests give to a node."""
