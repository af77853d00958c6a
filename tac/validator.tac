"""A node that is configured in Python, with a validator: ``twistd -ny tac/validator.tac``.

In the database ``board``, each card needs a text, and the node records who has written it.
"""

from twisted.application.service import Application
from zope.interface import implementer

from nuntwist import NodeConfig, make_tac_service
from nuntwist.interfaces import IWriteValidator
from nuntwist.plugins import Refused


@implementer(IWriteValidator)
class Cards:
    name = "cards"
    database = "board"
    patterns = ("cards/*",)

    def validate(self, write):
        if write.is_removal:
            return
        if not isinstance(write.new, dict) or not write.new.get("text"):
            raise Refused("a card needs a text")
        write.replace({**write.new, "author": write.principal.name})


# Keywords override the NUN_ variables, from which all other settings come.
config = NodeConfig.from_environment(
    websocket_endpoints=["127.0.0.1:3012"],
    http_endpoints=["127.0.0.1:3013"],
    tcp_endpoints=["127.0.0.1:3014"],
)
application = Application("board")
make_tac_service(config, plugins=[Cards()]).setServiceParent(application)
