"""Uploads and downloads of files. :mod:`nuntwist.features.files` stores them, and explains the
terms.

- ``operations``  issues the tickets of uploads, and the URLs of downloads
- ``quotas``      limits the bytes of files on the disk, from one address, and in one database
- ``http``        ``/v1/files``: receives and sends the bytes
- ``unfinished``  frees the room of cancelled and idle uploads
"""
