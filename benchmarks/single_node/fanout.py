"""Fan-out of one key to many watchers: the time from the write to the last delivery.

The node's watchers are WebSocket connections, and receive two text frames for a change: ``changed``
and ``changed-version``. The watchers of Redis are subscribers over TCP, and receive one message.
Either counts as one delivery. A round begins with the write, and ends when the last watcher has its
event.
"""

from __future__ import annotations

import socket
import statistics
from collections.abc import Iterator
from functools import partial

from benchmarks.harness.bench import Bench, Player
from benchmarks.harness.figures import Row, Side
from benchmarks.harness.load import Channel
from benchmarks.harness.servers import Node, RedisServer, closing_all
from benchmarks.harness.wire import Request, Ring, once, resp, value_of

TOPIC = b"fan"
EVENT_LINES = 2
MESSAGE_LINES = 7
PONG = b"\x8a\x80\0\0\0\0"
"""An empty WebSocket pong frame, with which a client keeps its connection alive."""


def run(bench: Bench, node: Node, redis: RedisServer | None) -> Iterator[Row]:
    """For each number of watchers, measure the events delivered per second, and the time from a
    write until the last watcher has its event."""
    for watchers in bench.settings.watchers:
        bench.say(f"fan-out to {watchers:,} watchers")
        with (
            closing_all(node.connect_web(watchers, b"watch " + TOPIC)) as listening,
            closing_all(node.connect(1)) as (writer,),
            closing_all(redis.subscribe(watchers, TOPIC) if redis else []) as subscribed,
            closing_all(redis.connect(1) if redis else []) as publishers,
        ):
            set_it = once(node.dialect.set(TOPIC, value_of(1)))
            ours = _channels(Channel(writer, set_it), listening, EVENT_LINES)
            rounds = max(10, bench.settings.deliveries // watchers)
            times: list[list[float]] = [[], []]
            players: list[Player] = [(node, partial(_our_turn, bench, ours, rounds, times[0]))]
            if redis is not None:
                publish = once(Request(resp(b"PUBLISH", TOPIC, value_of(1)), 1, 0))
                theirs = _channels(Channel(publishers[0], publish), subscribed, MESSAGE_LINES)
                players.append((redis, partial(_turn, bench, theirs, rounds, times[1])))
            sides = bench.turns(players)
        title = f"Fan-out, {watchers:,} watchers"
        yield Row(f"fanout-{watchers}", title, "/s", sides[0], *sides[1:])
        spans = [Side([statistics.median(series) * 1000]) for series in times if series]
        yield Row(f"fanout-{watchers}-time", "  write to last delivery", "ms", *spans)


def _channels(writer: Channel, listening: list[socket.socket], lines: int) -> list[Channel]:
    listen = Ring([], 0, lines, 0)
    return [writer, *(Channel(connection, listen) for connection in listening)]


def _our_turn(bench: Bench, channels: list[Channel], rounds: int, times: list[float]) -> float:
    """Send a pong from each watcher, and then run :func:`_turn`.

    The watchers do not respond to pings, and a node disconnects a client that is silent for 40 s.
    """
    for channel in channels[1:]:
        channel.socket.sendall(PONG)
    return _turn(bench, channels, rounds, times)


def _turn(bench: Bench, channels: list[Channel], rounds: int, times: list[float]) -> float:
    """Write the key ``rounds`` times, and return the events delivered per second.

    The seconds from each write to its last delivery are appended to ``times``.
    """
    taken = bench.engine.deliver(channels, rounds)
    times.extend(taken)
    return (len(channels) - 1) * rounds / sum(taken)
