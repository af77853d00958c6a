"""A node as a Twisted application: ``twistd -n --pidfile= -y tac/nundb.tac``.

All settings come from the environment (NUN_USER, NUN_PWD, ...: see docs/reference/settings.md).
"""

from twisted.application.service import Application

from nuntwist import make_tac_service

application = Application("nundb")
make_tac_service().setServiceParent(application)
