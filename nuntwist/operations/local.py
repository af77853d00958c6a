"""A session without a connection of its own: requests of the node itself, and those over HTTP."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import json

from nuntwist.dialects.classic.framing import Chunk
from nuntwist.dialects.classic.replies import LINES
from nuntwist.dialects.jsonrpc.encoding import line, speak_json
from nuntwist.engine.pipeline import Pipeline
from nuntwist.sessions.session import Session

Call = tuple[str, dict[str, Any]]
"""A method and its parameters."""


class Exchange:
    """Sends requests to the pipeline, as their session's connection. A subclass takes the answers.

    :param peer: the address of the client, for logs.
    :ivar client: the session.
    :ivar receive: takes its requests.
    """

    def __init__(self, pipeline: Pipeline, peer: str) -> None:
        self.pipeline = pipeline
        self.client = Session(self, LINES, peer)
        self.receive: Callable[[Session, Chunk], None] = pipeline.receive
        self.encoding = speak_json(self.client, line)
        pipeline.connections.connect(self.client)

    def send(self, *calls: Call) -> None:
        """Send requests; the id of each is its method."""
        texts = [json.encode({"id": name, "method": name, "params": one}) for name, one in calls]
        self.receive(self.client, self.encoding.expect(self.client, texts))

    def received(self, message: bytes) -> None:
        """A message has come. The pipeline is sending a batch, and must not be called."""

    # -- the connection of the session ---------------------------------------------------------

    def write(self, data: bytes) -> None:
        for message in data.split(b"\n")[:-1]:
            self.received(message)

    def pause_reading(self) -> None:
        """There is nothing to pause."""

    def resume_reading(self) -> None:
        """There is nothing to resume."""

    def end(self) -> None:
        self.pipeline.connections.disconnect(self.client)

    def abort(self, reason: str) -> None:
        self.end()
