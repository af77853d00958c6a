"""Applies the type hints of a function to its arguments and to its result.

- ``annotations``      evaluates only the hints that the node applies
- ``argument_errors``  finds the path and the reason of a wrong argument
- ``argument_limits``  bounds the size of a visitor's arguments
- ``arguments``        checks arguments by their type hints
- ``function``         a declared function; read this first
- ``results``          converts a result to its declared type
"""
