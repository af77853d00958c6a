"""Runs the functions of applications, like the stored procedures of a SQL database.

A *transaction* is a function that clients call by name. It runs on the primary without waiting for
anything, and its writes go to the writer as one request. So a call is forwarded, ordered and
retried like any other write.

- ``definitions``      ``App``, which collects functions
- ``arguments``        checks the arguments of a function by its type hints
- ``argument_limits``  bounds the work that a visitor's arguments can cause
- ``shapes``           reduces a return type to the fields that it declares
- ``results``          drops the other fields from a result
- ``calls``            the operation ``call``: who may call, the limits, and the result
- ``context``          what a transaction can read and write
"""
