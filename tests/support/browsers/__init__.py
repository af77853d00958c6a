"""A real browser, and the console in it."""
