"""Uploads and downloads of files, for all Python clients and for code inside a node.

- ``calls`` has ``upload``, ``open_file`` and ``file_url``.
- ``uploads`` cancels an upload that has failed, or that a later call supersedes.
- ``source`` reads the bytes, the path or the file object of an upload.
- ``transfer`` moves one chunk at a time, and retries after a failure.
- ``chunks`` has the HTTP requests that send and fetch a chunk.
- ``reader`` has the objects that ``open_file`` returns.
"""
