"""An embedded node names the code that blocks its reactor."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import sys, time
from twisted.internet import selectreactor
selectreactor.install()
from twisted.internet import reactor
from twisted.logger import globalLogPublisher
from nuntwist import NodeConfig, NodeService

def block():
    time.sleep(0.5)
    reactor.callLater(0.1, block)

def observe(event):
    if event.get("stack", "").startswith("__main__.block:"):
        print(service.node.core.counters.slow_steps)
        reactor.stop()

ports = dict.fromkeys(["tcp_endpoints", "websocket_endpoints", "http_endpoints"], ("127.0.0.1:0",))
service = NodeService(NodeConfig(dbs_dir=sys.argv[1], **ports))
service.startService()
globalLogPublisher.addObserver(observe)
reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
reactor.callLater(0.1, block)
reactor.run()
"""


def test_a_blocking_timer_of_the_embedding_program_is_named_in_the_log(tmp_path: Path) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], timeout=60)
    assert int(output) >= 1
