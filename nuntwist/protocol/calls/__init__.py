"""Typed requests and results: the values that pass between dialects and operations.

A dialect turns what a client sends into a *call*: the name of an operation and its arguments. The
operation returns a *result*, or an :class:`nuntwist.errors.Error`, and the dialect encodes that.
Calls and the results of writes also travel between nodes, so they contain no session and no text
of a wire.

- ``call``      a call, and what an operation declares about itself
- ``requests``  the arguments of operations, such as a write
- ``results``   their results, and the notices that answer no request

Nothing here does anything; :mod:`nuntwist.operations` has the code.
"""
