"""Queries: their parameters, the orders that answer them, and the windows of live queries."""
