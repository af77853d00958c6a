"""The previous release, and the work that its clients do during a rolling upgrade."""
