"""A seeded test of query functions on a replica set in memory.

``model`` has the functions, and computes their value at any position from the log alone.
``subscriber`` is a client that compares each result with that value, and ``test_results`` drives
the writes and the faults. ``NUNTWIST_SEEDS`` sets the number of seeds.
"""
