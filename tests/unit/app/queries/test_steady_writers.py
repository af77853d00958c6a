"""A session that watches a query function keeps writing while its responses are parked."""

import json
from typing import Any

import pytest

from nuntwist.app import App, Context, QueryContext
from nuntwist.base.limits import Limits
from nuntwist.core.watches.query_reruns import MAX_WAIT
from nuntwist.testing import MemoryNode, PageConnection, client_frame
from tests.support.memory_nodes.busy_node import BusyClock, call

WRITES: dict[str, Any] = {
    "fast path": lambda x: ("set", {"key": "x", "value": x}),
    "general path": lambda x: ("set", {"key": "x", "value": x, "ttl_ms": 3_600_000}),
    "function": lambda x: ("call", {"name": "move", "args": {"x": x}}),
}


class Canvas:
    """A page that watches the key ``x`` through query functions, each run of which takes a while.

    :ivar shown: the latest result of each function.
    :ivar responses: each response, with its time and the oldest result that was shown then.
    """

    def __init__(self, run_seconds: float, results: int = 1, **limits: Any) -> None:
        app = App("d")
        self.clock = BusyClock()

        @app.query
        def position(context: QueryContext, layer: int) -> Any:
            self.clock.spend(run_seconds)
            return context.get("x", 0)

        @app.transaction
        def move(context: Context, x: int) -> None:
            context.set("x", x)

        self.node = MemoryNode(plugins=[app], clock=self.clock, limits=Limits(**limits))
        self.node.admin("create-db d t")
        self.page: PageConnection = self.node.page("d", "t")
        self.shown: dict[str, int] = {}
        self.responses: list[tuple[Any, float, int]] = []
        for layer in range(results):
            window = call(self.page, "watch", call={"name": "position", "args": {"layer": layer}})
            self.shown[window["window"]] = 0
        self.run(1)

    def send(self, number: int, method: str, params: dict[str, Any]) -> None:
        request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        self.page.protocol.dataReceived(client_frame(json.dumps(request).encode()))

    def run(self, seconds: float) -> None:
        end = self.clock.now + seconds
        while self.clock.now < end:
            self.clock.step(end)
            for message in self.page.messages():
                for window in message.get("params", {}).get("windows", ()):
                    self.shown[window["id"]] = window["value"]
                if "id" in message:
                    self.responses.append((message, self.clock.now, min(self.shown.values())))

    def drag(self, write: str, count: int) -> list[float]:
        """Write 60 times a second, and return how long each response has taken."""
        began = self.clock.now
        times = [began + x / 60 for x in range(count)]
        for x, time in enumerate(times, 1):
            self.run(time - self.clock.now)
            self.send(x, *WRITES[write](x))
        self.run(1)
        assert [response["id"] for response, _, _ in self.responses] == list(range(1, count + 1))
        return [ended - time for (_, ended, _), time in zip(self.responses, times, strict=True)]


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("results", [1, 3])
def test_each_response_follows_a_result_with_its_write_and_the_lag_does_not_grow(
    write: str, results: int
) -> None:
    canvas = Canvas(run_seconds=0.015, results=results)
    assert max(canvas.drag(write, 300)) < MAX_WAIT
    assert all(shown >= response["id"] for response, _, shown in canvas.responses)


@pytest.mark.parametrize("write", WRITES)
def test_each_response_waits_its_own_time_for_results_that_are_too_slow(write: str) -> None:
    canvas = Canvas(run_seconds=0.01, results=30)
    waits = canvas.drag(write, 120)
    assert min(waits) > 0.99 * MAX_WAIT
    assert max(waits) < MAX_WAIT + 0.03


@pytest.mark.parametrize("write", WRITES)
def test_a_read_waits_with_the_writes_behind_it_and_responses_keep_their_order(write: str) -> None:
    canvas = Canvas(run_seconds=0.01, results=30)
    canvas.send(1, *WRITES[write](1))
    canvas.send(2, "publish", {"key": "cursor", "value": 1})
    canvas.send(3, "set", {"key": "unwatched", "value": 1})
    canvas.send(4, "merge", {"key": "missing", "value": {}})
    canvas.send(5, "get", {"key": "x"})
    canvas.send(6, *WRITES[write](2))
    canvas.run(0.1)
    other = canvas.node.page("d", "t")
    assert [call(other, "get", key=key)["value"] for key in ("x", "unwatched")] == [1, 1]
    assert canvas.responses == []
    canvas.run(1)
    assert [response["id"] for response, _, _ in canvas.responses] == [1, 2, 3, 4, 5, 6]
    assert canvas.responses[4][0]["result"]["value"] == 1


@pytest.mark.parametrize("write", WRITES)
def test_parked_responses_count_as_unsent_output_and_stop_the_writes_at_its_limit(
    write: str,
) -> None:
    canvas = Canvas(run_seconds=0.01, results=30, output_high_water=1_000)
    output = canvas.page.protocol.session.output
    for x in range(1, 101):
        canvas.send(x, *WRITES[write](x))
    canvas.run(0.1)
    assert 1_000 < output.unsent < 1_200
    canvas.run(3)
    assert (len(canvas.responses), output.unsent) == (100, 0)


@pytest.mark.parametrize("write", WRITES)
def test_a_write_behind_parked_responses_sends_its_keys_at_once(write: str) -> None:
    canvas = Canvas(run_seconds=0.01, results=30)
    call(canvas.page, "watch", patterns=["x"])
    for x in (1, 2):
        canvas.send(x, *WRITES[write](x))
    canvas.node.core.pipeline.batches.commit()
    sent = [message["params"]["changes"] for message in canvas.page.messages()]
    assert [change["value"] for changes in sent for change in changes] == [1, 2]
