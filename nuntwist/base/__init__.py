"""Small modules that every other part may import: log entries, metrics, limits and addresses."""
