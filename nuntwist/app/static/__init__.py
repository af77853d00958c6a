"""Serves a static site.

- ``public_dir``  the files of the public directory
- ``gzip_cache``  the compressed forms of those files
"""
