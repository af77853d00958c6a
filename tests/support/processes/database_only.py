"""A program that runs the database with a validator, and cannot import the application layer."""

import sys

from twisted.application.service import Application
from twisted.logger import globalLogBeginner
from zope.interface import implementer

BLOCKED = ("app", "accounts", "composition", "programs", "cli")


def main() -> None:
    # Python refuses to import a module, and its submodules, if its entry is None.
    sys.modules.update({f"nuntwist.{name}": None for name in BLOCKED})
    from twisted.internet import reactor

    from nuntwist.config import NodeConfig
    from nuntwist.interfaces import IWriteValidator
    from nuntwist.plugins import ProposedWrite, Refused
    from nuntwist.server.service import DatabaseService
    from nuntwist.tap import TwistdNode

    @implementer(IWriteValidator)
    class Prices:
        name = "prices"
        database = "shop"
        patterns = ("prices/*",)

        def validate(self, write: ProposedWrite) -> None:
            if write.new < 0:
                raise Refused("a price cannot be negative")

    config = NodeConfig.from_environment()
    service = TwistdNode(DatabaseService(config, plugins=[Prices()]), config, sys.stderr)
    service.setServiceParent(Application("database"))
    globalLogBeginner.beginLoggingTo([service.observer])
    service.startService()
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.run()


if __name__ == "__main__":
    main()
