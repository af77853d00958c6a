"""Records what a write has changed for the watchers of the JSON dialect, to be sent later.

- ``topics``         the changes of watched keys, patterns and live queries
- ``query_results``  the results of query functions, and what each has read
"""
