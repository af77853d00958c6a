"""The number of this release."""

__version__ = "3.1.0"
