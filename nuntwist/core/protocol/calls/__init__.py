"""Typed requests and results: the values that pass between dialects and operations.

A dialect turns what a client sends into a *call*: the name of an operation and its arguments. The
operation returns a *result*, or an :class:`nuntwist.errors.Error`, and the dialect encodes that.
Calls and the results of writes also travel between nodes, so they refer to no session and are
independent of the dialect.

- ``call``      a call, and what an operation declares about itself
- ``requests``  the arguments of operations, such as a write
- ``results``   their results, and *notices*: messages that the node sends unrequested

These modules only define data; the operations are implemented in :mod:`nuntwist.core.operations`.
"""
