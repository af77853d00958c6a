"""A replica set of three in one process, for development: ``twistd -ny tac/replica_set.tac``.

Each member has its own directory and ports. They share a process, so a crash stops all three.
None of them owns the process, so each is a ``NodeService``; one node uses ``make_tac_service``.
"""

from twisted.application.service import Application

from nuntwist import NodeConfig, NodeService

HTTP = ["127.0.0.1:3013", "127.0.0.1:3023", "127.0.0.1:3033"]
TCP = ["127.0.0.1:3014", "127.0.0.1:3024", "127.0.0.1:3034"]

application = Application("replica-set")
for number, (http, tcp) in enumerate(zip(HTTP, TCP, strict=True), 1):
    config = NodeConfig.from_environment(
        dbs_dir=f"dbs/node-{number}",
        http_endpoints=[http],
        tcp_endpoints=[tcp],
        websocket_endpoints=(),
        replicate_addresses=TCP,
    )
    NodeService(config).setServiceParent(application)
