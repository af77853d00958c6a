"""Files over HTTP.

- ``downloads``   conditional and range requests, and flow control, for both kinds of file
- ``public_dir``  static files from the public directory
- ``gzip_cache``  the compressed forms of those files
- ``uploaded``    ``/v1/files``: the chunks of uploads, and the downloads of uploaded files
"""
