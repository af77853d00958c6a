"""The classic dialect over HTTP: one response part per command, limits, and cleanup."""

import gzip
import re

import pytest

from nuntwist.base.limits import Limits
from nuntwist.net.http.responses import PLAIN_TEXT, plain_response
from nuntwist.net.http.server import TOO_SLOW
from nuntwist.testing import Connection, LineConnection, MemoryNode
from tests.support.memory_nodes.faulty import LateOplog

LIMIT = 2_000


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(limits=Limits(max_message_bytes=1_000))
    node.admin("create-db d t").close()
    node.site.body_limit = LIMIT
    return node


def watcher(node: MemoryNode, key: str) -> LineConnection:
    client = node.tcp()
    client.send(f"use-db d t\nwatch {key}")
    client.received()
    return client


def post_bytes(body: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


def chunked(*chunks: bytes) -> bytes:
    coded = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    return b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + coded


# -- responses --


@pytest.mark.parametrize(
    ("body", "response"),
    [
        ("auth nun nun-pwd", "valid auth\n"),
        ("auth nun wrong", "invalid auth\n"),
        ("use-db d t; set k v; get k", "empty;empty;value v\n"),
        ("use-db d t;set k  a b ;get k", "empty;empty;value  a b\n"),
        (" ; use-db d t ;\n get k\r\n;;", "empty;value <Empty>\n"),
        ("get k", "error no-db-selected\n"),
        ("use-db d wrong; get k", "Invalid token;error no-db-selected\n"),
        ("use-db d t; get", "empty;get must contain a key"),
        ("use-db d t; get $$token", "empty;To read security keys you must auth as an admin!"),
        ("use-db d t; keys", "empty;keys ,$connections\n"),
        ("use-db d t; get $connections", "empty;value 1\n"),
        ("use-db d t; watch k; set k v", "empty;empty;changed k v\n"),
        ("use-db d t; watch k; increment k; set-safe k -5 x; get k; remove k",
         "empty;empty;changed k 1\n;Invalid version!;value 1\n;removed k\n"),
        ("auth nun nun-pwd; create-db e t; use-db d t; watch $connections; use-db e t; set k v",
         "valid auth\n;create-db success\n;empty;empty;empty;empty"),
        ("nope; ping", "unknown command: nope;pong\n"),
        ("use-db d t; set é ü; get é", "empty;empty;value ü\n"),
        ("create-db e t", "Not auth"),
        ("use-db d t; create-user a b; set-permissions a r *; set-token keep x; get $$user_a",
         "empty" + ";To read security keys you must auth as an admin!" * 4),
        ("auth nun nun-pwd; create-db e t; use-db e t; set a 1; get a",
         "valid auth\n;create-db success\n;empty;empty;value 1\n"),
        ("auth nun nun-pwd; debug process-info", "valid auth\n;process-info \nprocess_id: "
         "1767225600000\n"),
        ("", ""),
        (";", ""),
        ("  \n ", ""),
    ],
)  # fmt: skip
def test_a_post_returns_one_part_for_each_command(
    node: MemoryNode, body: str, response: str
) -> None:
    head, text = node.request(b"POST", body)
    assert head.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b"\r\ncontent-type: text/plain" in head.lower()
    assert b"\r\ncontent-length: %d" % len(text) in head.lower()
    assert text.decode() == response


def test_a_conflicting_write_returns_its_error_and_not_the_arbiter_message(
    node: MemoryNode,
) -> None:
    node.admin("create-db c t arbiter").close()
    body = "use-db c t; set k a; arbiter; set-safe k -5 x; get k"
    response = re.sub(r"\d{12,}", "ID", node.post(body))
    assert response == "empty;empty;empty;$$conflitct unresolved $conflicts_k_ID;value a\n"
    # The conflict stays open, and is the first message that the next arbiter receives.
    assert re.sub(r"\d{12,}", "ID", node.post("use-db c t; arbiter")) == (
        "empty;resolve ID c 0 k a x"
    )


def test_commands_can_be_posted_to_any_path(node: MemoryNode) -> None:
    head, text = node.request(b"POST", "ping", path=b"/some/where?x=1")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert text == b"pong\n"


@pytest.mark.parametrize(
    "content_type",
    [
        b"application/x-www-form-urlencoded",
        b"multipart/form-data",
        b"multipart/form-data; boundary=x",
        b"application/json",
        b";",
    ],
)
def test_a_body_holds_commands_whatever_its_type(
    node: MemoryNode, content_type: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen, render = [], node.site.resource.render
    monkeypatch.setattr(
        node.site.resource, "render", lambda request: seen.append(request.args) or render(request)
    )
    connection = Connection(node, node.site)
    connection.deliver(
        b"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: %b\r\nContent-Length: 10\r\n\r\nping;a=1&b"
        % content_type
    )
    assert connection.taken().endswith(b"\r\n\r\npong\n;unknown command: a=1&b")
    # The body must not be parsed as a form, which would take seconds for 8 MiB.
    assert seen == [{}]


def test_repeated_empty_bodies_all_get_status_200(node: MemoryNode) -> None:
    for _ in range(300):
        assert node.request(b"POST", "")[0].startswith(b"HTTP/1.1 200 ")


def test_each_request_is_a_session_of_its_own(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"auth nun nun-pwd; use-db d t; set k 1"))
    assert connection.taken().endswith(b"\r\n\r\nvalid auth\n;empty;empty")
    connection.deliver(post_bytes(b"get k; cluster-state; use-db d t; get k"))
    assert connection.taken().endswith(b"\r\n\r\nerror no-db-selected\n;Not auth;empty;value 1\n")
    assert not connection.closed


def test_pipelined_requests_get_their_responses_in_order(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; set k 1") + post_bytes(b"use-db d t; get k"))
    first, second = connection.taken().split(b"HTTP/1.1 200 OK\r\n")[1:]
    assert first.endswith(b"\r\n\r\nempty;empty")
    assert second.endswith(b"\r\n\r\nempty;value 1\n")


def test_a_body_may_come_in_pieces(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    for byte in post_bytes("use-db d t; set é ü; get é".encode()):
        connection.deliver(bytes((byte,)))
    assert connection.taken().decode().endswith("\r\n\r\nempty;empty;value ü\n")
    connection.deliver(chunked(b"use-db d t; g", b"et \xc3", b"\xa9") + b"0\r\n\r\n")
    assert connection.taken().decode().endswith("\r\n\r\nempty;value ü\n")


def test_invalid_utf_8_is_refused_by_the_command(node: MemoryNode) -> None:
    head, text = node.request(b"POST", b"use-db d t; set k \xff; get k")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert text == b"empty;command is not valid UTF-8;value <Empty>\n"


# -- limits --


def assert_guarded(response: bytes) -> None:
    """Assert that a response has the security headers and does not reveal Twisted."""
    head = response.partition(b"\r\n\r\n")[0].lower() + b"\r\n"
    for name, value in (*PLAIN_TEXT, (b"server", b"nuntwist")):
        assert b"\r\n%b: %b\r\n" % (name, value) in head
    assert b"twisted/" not in head
    assert b"twistedweb" not in head


def test_every_response_has_the_security_headers(node: MemoryNode) -> None:
    for data in (
        post_bytes(b"ping"),
        b"GET /elsewhere HTTP/1.1\r\n\r\n",
        b"PUT / HTTP/1.1\r\n\r\n",
        post_bytes(b"x" * (LIMIT + 1)),
    ):
        connection = Connection(node, node.site)
        connection.deliver(data)
        assert_guarded(connection.taken())
    assert_guarded(plain_response(*TOO_SLOW))


def refused(connection: Connection) -> None:
    """Assert that the connection got one 413 response with a reason, and is closed."""
    response = connection.taken()
    assert response.startswith(b"HTTP/1.1 413 ")
    assert response.count(b"HTTP/1.1") == 1
    assert response.endswith(b"a body may have at most %d bytes\n" % LIMIT)
    assert connection.closed


def test_a_body_over_the_limit_is_refused_by_its_content_length(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (LIMIT + 1))
    refused(connection)


def test_a_body_over_the_limit_that_arrives_with_its_head_is_not_run(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; set k v;" + b" " * LIMIT))
    refused(connection)
    assert node.post("use-db d t; get k") == "empty;value <Empty>\n"


def test_a_chunked_body_over_the_limit_is_refused_and_nothing_of_it_is_run(
    node: MemoryNode,
) -> None:
    start = chunked(b"use-db d t; set k v; ")
    for data in (
        start + b"%x\r\n%b\r\n0\r\n\r\n" % (LIMIT, b" " * LIMIT),
        start + b"800\r\n" + b" " * 2048,
    ):
        connection = Connection(node, node.site)
        connection.deliver(data)
        refused(connection)
        connection = Connection(node, node.site)
        for at in range(0, len(data), 100):
            if not connection.closed:
                connection.deliver(data[at : at + 100])
        refused(connection)
    assert node.post("use-db d t; get k") == "empty;value <Empty>\n"


def test_a_body_at_the_limit_is_accepted(node: MemoryNode) -> None:
    body = b"ping;" + b" " * (LIMIT - 5)
    assert node.request(b"POST", body)[1] == b"pong\n"


def test_a_command_over_the_limit_is_refused_in_its_place(node: MemoryNode) -> None:
    response = node.post("ping; set k " + "x" * 1_000 + "; ping")
    assert response == "pong\n;command too long: the limit is 1000 bytes;pong\n"


def test_a_response_over_the_output_limit_is_refused_and_ends_the_request() -> None:
    node = MemoryNode(limits=Limits(output_limit=20_000, output_high_water=5_000))
    node.admin("create-db d t").close()
    node.post("use-db d t; set k " + "x" * 3_000)
    other = watcher(node, "$connections")
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t" + b"; get k" * 500 + b"; set done 1"))
    head, _, text = connection.taken().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 413 ")
    assert text == b"the response has over 20000 bytes: ask for less at once\n"
    assert other.received().endswith("changed-version $connections 4 1\n")
    assert node.post("use-db d t; get done") == "empty;value <Empty>\n"
    assert node.core.counters.connections == 1
    connection.deliver(post_bytes(b"ping"))
    assert connection.taken().endswith(b"\r\n\r\npong\n")


def test_a_listing_over_the_output_limit_is_aborted() -> None:
    node = MemoryNode(limits=Limits(output_limit=20_000, keys_at_once=10))
    node.admin("create-db d t").close()
    writer = watcher(node, "nothing")
    writer.send("\n".join(f"set key-number-{number} 1" for number in range(5_000)))
    head, _ = node.request(b"POST", "use-db d t; keys")
    assert head.startswith(b"HTTP/1.1 413 ")
    assert not node.core.catalogue.by_name[b"d"].key_index.followers


# -- methods other than POST --


def test_get_on_the_root_serves_the_console_page(node: MemoryNode) -> None:
    head, body = node.request(b"GET")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert b"\r\nContent-Type: text/html; charset=utf-8" in head
    assert b"\r\nContent-Security-Policy: default-src 'none'; " in head
    assert body.lower().startswith(b"<!doctype html>")
    empty_head, empty = node.request(b"HEAD")
    assert empty == b""
    assert b"Content-Length: %d" % len(body) in empty_head


def test_the_files_of_the_console_are_served_and_other_names_are_not(node: MemoryNode) -> None:
    assert node.request(b"GET", path=b"/console")[1] == node.request(b"GET")[1]
    head, plain = node.request(b"GET", path=b"/console/app.js")
    assert b"\r\nContent-Type: text/javascript" in head
    request = b"GET /console/app.js HTTP/1.1\r\nAccept-Encoding: %b\r\n\r\n"
    for accepted, is_compressed in ((b"br, gzip", True), (b"gzip;q=0", False)):
        connection = Connection(node, node.site)
        connection.deliver(request % accepted)
        head, _, body = connection.taken().partition(b"\r\n\r\n")
        assert (b"Content-Encoding: gzip" in head) == is_compressed
        assert (gzip.decompress(body) if is_compressed else body) == plain
    assert b"\r\nLocation: ../console" in node.request(b"GET", path=b"/console/")[0]
    for path in (b"/console/../package.json", b"/console/none.js"):
        assert node.request(b"GET", path=path)[0].startswith(b"HTTP/1.1 404 ")


def test_get_on_an_unknown_path_is_not_found(node: MemoryNode) -> None:
    for path in (b"/favicon.ico", b"/index.html", b"//", b"/../etc/passwd"):
        head, body = node.request(b"GET", path=path)
        assert head.startswith(b"HTTP/1.1 404 "), path
        assert body == b"nothing here: POST commands, or GET / for a page\n"
        assert node.request(b"HEAD", path=path)[0].startswith(b"HTTP/1.1 404 ")


@pytest.mark.parametrize("method", [b"PUT", b"DELETE", b"OPTIONS", b"PATCH", b"FOO"])
def test_other_methods_are_refused(node: MemoryNode, method: bytes) -> None:
    head, body = node.request(method, "use-db d t; set k v")
    assert head.startswith(b"HTTP/1.1 405 ")
    assert b"\r\nAllow: GET, HEAD, POST" in head
    assert b"<" not in body
    assert node.post("use-db d t; get k") == "empty;value <Empty>\n"


# -- the end of a request --


def test_the_connections_key_decreases_when_the_request_ends(node: MemoryNode) -> None:
    other = watcher(node, "$connections")
    assert node.post("use-db d t; get $connections; watch k") == "empty;value 2\n;empty"
    assert other.received().splitlines()[1::2] == [
        "changed-version $connections 1 2",
        "changed-version $connections 2 1",
    ]
    database = node.core.catalogue.by_name[b"d"]
    assert set(database.watchers) == {b"$connections"}
    assert len(database.sessions) == 1


def test_the_response_waits_until_the_writes_are_durable() -> None:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    node.admin("create-db d t").close()
    oplog.hold()
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; set k 1; get k"))
    assert connection.taken() == b""
    oplog.flush()
    node.settle()
    assert connection.taken().endswith(b"\r\n\r\nempty;empty;value 1\n")


def test_an_event_after_the_last_command_is_left_out_of_the_response() -> None:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    node.admin("create-db d t").close()
    other = watcher(node, "nothing")
    oplog.hold()
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; watch k; set j 1"))
    other.send("set k 1")
    assert connection.taken() == b""
    oplog.flush()
    node.settle()
    assert connection.taken().endswith(b"\r\n\r\nempty;empty;empty")


def test_a_write_completes_after_its_client_disconnects() -> None:
    oplog = LateOplog()
    node = MemoryNode(oplog)
    node.admin("create-db d t").close()
    other = watcher(node, "$connections")
    oplog.hold()
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; watch k; set k 1; get k"))
    connection.close()
    assert other.received().endswith("changed-version $connections 2 1\n")
    oplog.flush()
    node.settle()
    assert other.ask("get k") == "value 1\nok \n"
    assert node.core.counters.connections == 1
    assert set(node.core.catalogue.by_name[b"d"].watchers) == {b"$connections"}


def test_a_disconnect_in_the_middle_of_a_body_runs_no_command(node: MemoryNode) -> None:
    connection = Connection(node, node.site)
    connection.deliver(post_bytes(b"use-db d t; set k 1")[:-3])
    connection.close()
    assert node.post("use-db d t; get k") == "empty;value <Empty>\n"
    assert node.core.counters.connections == 0


@pytest.mark.parametrize(("digits", "status"), [(21, b"413 "), (5_000, b"400 ")])
def test_a_length_of_too_many_digits_is_a_bad_request(digits: int, status: bytes) -> None:
    node = MemoryNode()
    connection = Connection(node, node.site)
    connection.deliver(b"POST / HTTP/1.1\r\nContent-Length: " + b"9" * digits + b"\r\n\r\nping")
    assert_guarded(response := connection.taken())
    assert response.startswith(b"HTTP/1.1 " + status)
    assert connection.closed
