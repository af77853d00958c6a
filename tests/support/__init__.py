"""Helpers that tests share. No module here contains a test or imports one."""
