"""The node of ``nun-db dev``: that of ``twistd nundb``, with advice that names ``--port``, and with
rules that may change freely."""

from twisted.application.service import Application

from nuntwist.programs.node_program import DevelopmentRules, PortAdvice
from nuntwist.tap import make_tac_service

service = make_tac_service()
[node] = service.services
node.parts = [*node.parts, PortAdvice(node, "--port"), DevelopmentRules(node)]

application = Application("nundb")
service.setServiceParent(application)
