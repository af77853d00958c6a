"""What browsers get from a node: the module for pages with its types, and the console.

This package has no Python code; :mod:`nuntwist.net.http` serves its files.
"""
