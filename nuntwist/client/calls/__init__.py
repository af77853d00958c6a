"""Turns the arguments of a public call into the parameters of a request, in the caller's thread.

- ``options``    the keyword arguments of reads and writes
- ``arguments``  refuses unknown options, and arguments of the wrong type
- ``batches``    divides the keys of ``set_many`` and ``get_many`` among requests
- ``updates``    keeps the parts of a value that an ``update`` has not changed
"""
