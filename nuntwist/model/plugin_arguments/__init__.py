"""The classes that the node passes to the methods of :mod:`nuntwist.interfaces`.

They are below the interfaces, so they import nothing that implements or calls one. Plugins import
them from :mod:`nuntwist.plugins`. Keys are ``str``, and values are what ``json.loads`` returns.

- ``proposed_write``  the write that a validator checks
- ``changes``         the changes that a listener receives
- ``local_database``  the calls with which a listener reads and writes its database
- ``storage_setup``   the parts of a node that a storage may use

``OplogSetup`` names an interface itself, so it is defined beside that interface. The classes of
commands need the node: see :mod:`nuntwist.features.plugins.commands`,
:mod:`nuntwist.features.plugins.context.context` and :mod:`nuntwist.core.operations.refused`.
"""
