"""Replica sets and linked sites in memory, on one simulated clock."""
