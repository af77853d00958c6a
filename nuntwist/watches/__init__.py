"""Sends changes to the sessions that watch them, and resumes watches after a reconnect."""
