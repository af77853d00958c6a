"""A node beside a twisted.web application: ``twistd -ny tac/web.tac``.

``curl -X POST 127.0.0.1:8080/tea`` votes, and ``curl 127.0.0.1:8080/tea`` shows the count. The
application reads and writes inside the process. Other clients can watch ``votes/*`` on port 3013,
with the token that ``POLL_TOKEN`` had at the first start.
"""

import os

from twisted.application import strports
from twisted.application.service import Application
from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from nuntwist import NodeConfig, make_tac_service
from nuntwist.client import NuntwistError


class Votes(Resource):
    isLeaf = True

    def __init__(self, db):
        super().__init__()
        self.db = db

    def render(self, request):
        answering = Deferred.fromCoroutine(self.response(request))
        # Cancel the work if the client disconnects, because the request can no longer be written.
        request.notifyFinish().addErrback(lambda _: answering.cancel())
        answering.addErrback(lambda failure: failure.trap(CancelledError))
        return NOT_DONE_YET

    async def response(self, request):
        key = "votes" + request.path.decode(errors="replace")
        try:
            if request.method == b"POST":
                response = await self.db.increment(key)
            else:
                response = await self.db.get(key, 0)
        except NuntwistError as error:
            request.setResponseCode(400 if error.kind == "invalid" else 503)
            response = error
        request.setHeader("content-type", "text/plain; charset=utf-8")
        request.write(f"{response}\n".encode())
        request.finish()


application = Application("poll")
config = NodeConfig.from_environment(
    http_endpoints=["127.0.0.1:3013"], websocket_endpoints=(), tcp_endpoints=()
)
node = make_tac_service(config)
node.setServiceParent(application)

db = node.database("poll")
reactor.callWhenRunning(db.create, os.environ.get("POLL_TOKEN") or None)
site = Site(Votes(db))
strports.service("tcp:8080:interface=127.0.0.1", site).setServiceParent(application)
