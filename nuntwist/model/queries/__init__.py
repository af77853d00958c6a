"""Queries and listings, which are served from indexes.

An *index* is a sorted list of *items*: byte strings that each stand for one key. A *window* is the
result of a live query.

- ``query``        the parameters of a query, and the items that match them
- ``field_index``  an index of keys, sorted by a field of their values
- ``array_index``  a field index with an item for each element of an array
- ``overlay``      an index as a transaction sees it, with its own writes
- ``window``       keeps the result of a live query current
- ``patterns``     the patterns of the classic dialect
- ``listing``      the classic ``keys`` command for many keys, in slices
"""
