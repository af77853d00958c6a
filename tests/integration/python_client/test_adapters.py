"""The three adapters of the Python client, on real sockets."""

import asyncio
import inspect
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import CancelledError

from nuntwist import client
from nuntwist.cli import main
from nuntwist.client import asyncio as for_asyncio
from nuntwist.client import connection as client_connection
from nuntwist.client import connector
from nuntwist.client import twisted as for_twisted
from nuntwist.client.websocket import ClientWebSocket
from tests.support.inputs.certificates import Authority
from tests.support.processes.harness import PASSWORD, USER, Process, wait_until, with_limits
from tests.support.processes.tunnels import Tunnels

adapters = pytest.mark.parametrize(
    "adapter", [client, for_asyncio, for_twisted], ids=["blocking", "asyncio", "twisted"]
)


async def done(outcome: Any) -> Any:
    """Wait for a call of any adapter."""
    return await outcome if inspect.isawaitable(outcome) else outcome


async def run(adapter: Any, scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a scenario in the test's reactor for Twisted, and in a new event loop otherwise."""
    if adapter is for_twisted:
        await scenario()
    else:
        asyncio.run(scenario())


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    # With this long grace period, an ephemeral key is removed only if its client ends the session.
    with Process(tmp_path_factory.mktemp("node"), setup=with_limits(presence_grace=600)) as node:
        node.create("board")
        yield "http://{}:{}".format(*node.address("HTTP"))


@adapters
@pytest_twisted.ensureDeferred
async def test_many_keys_are_read_through_urls_with_commas(adapter: Any, url: str) -> None:
    name = f"many-{adapter.__name__.replace('.', '-')}"
    urls = f"{url}, {url}/"

    async def scenario() -> None:
        await done(adapter.Admin(urls, USER, PASSWORD).create_database(name, "t"))
        db = await done(adapter.connect(urls, name, token="t"))
        await done(db.set_many({"a": 1, "b": 2}))
        assert await done(db.get_many(["a", "b", "c"])) == {"a": 1, "b": 2}
        await done(db.close())

    await run(adapter, scenario)


@adapters
@pytest_twisted.ensureDeferred
async def test_a_live_query_that_overflows_raises_too_large(adapter: Any, url: str) -> None:
    name = adapter.__name__.replace(".", "-")

    async def scenario() -> None:
        await done(adapter.Admin(url, USER, PASSWORD).create_database(name, "t"))
        db = await done(adapter.connect(url, name, token="t"))
        await done(db.set_many({f"m/{number}": number for number in range(1_000)}))
        watch = db.watch("m/*", reverse=True)
        assert len(await done(watch.next())) == 1_000
        await done(db.set("m/late", 0))
        with pytest.raises(client.TooLarge):
            await done(watch.next())
        await done(db.close())

    await run(adapter, scenario)


@pytest.mark.smoke
@adapters
@pytest_twisted.ensureDeferred
async def test_two_programs_share_keys_messages_and_presence(adapter: Any, url: str) -> None:
    async def scenario() -> None:
        admin = adapter.Admin(url, USER, PASSWORD)
        await done(admin.create_database("shared", "t"))
        urls, statuses = ["http://127.0.0.1:1", url], []
        db = await done(adapter.connect(urls, "shared", token="t", on_status=statuses.append))
        other = await done(adapter.connect(url, "shared", get_token=lambda: "t"))
        watch, messages = db.watch("cards/*"), db.listen("cursor")
        assert await done(watch.next()) == {}
        await done(other.set("cards/1", {"votes": 0}, ephemeral=True))
        await done(db.update("cards/1", lambda card: {"votes": card["votes"] + 1}))
        while await done(watch.next(10)) != {"cards/1": {"votes": 1}}:
            pass
        await done(other.publish("cursor", "x" * 500_000))
        assert len((await done(messages.next(10))).value) == 500_000
        await done(other.close())
        assert await done(watch.next(10)) == {}
        await done(db.close())
        await done(admin.drop_database("shared"))
        assert statuses == ["offline", "online", "closed"]

    await run(adapter, scenario)


@adapters
@pytest_twisted.ensureDeferred
async def test_an_admin_adds_and_removes_a_link(adapter: Any, url: str) -> None:
    async def scenario() -> None:
        admin, urls = adapter.Admin(url, USER, PASSWORD), ["ws://127.0.0.1:1", "ws://127.0.0.1:2"]
        await done(admin.create_database("linked", "t"))
        await done(admin.link_database("linked", urls, "ship", "secret"))
        (link,) = (await done(admin.link_state("linked")))["links"]
        assert (link["name"], link["user"], link["connected"]) == (",".join(urls), "ship", False)
        conflicts = await done(admin.conflicts("linked", after="a;b"))
        assert conflicts == {"total": 0, "conflicts": [], "next": None}
        await done(admin.unlink_database("linked", link["name"]))
        assert (await done(admin.link_state("linked")))["links"] == []
        with pytest.raises(client.NotFound):
            await done(admin.unlink_database("linked", link["name"]))
        with pytest.raises(client.Invalid):
            await done(admin.link_database("linked", "ftp://there", "ship", "secret"))
        await done(admin.drop_database("linked"))

    await run(adapter, scenario)


@adapters
@pytest_twisted.ensureDeferred
async def test_a_slow_handshake_causes_a_health_check(
    adapter: Any, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_alive = threading.Event()
    monkeypatch.setattr(connector, "SLOW_OPEN_SECONDS", 0.0)
    monkeypatch.setattr(client_connection.ClientConnection, "opened", lambda _: None)

    connections = []
    start = client_connection.ClientConnection.start

    def note_start(connection: client_connection.ClientConnection, reply: Any) -> Any:
        connections.append(connection)
        return start(connection, reply)

    def note_alive(*_: object) -> None:
        is_alive.set()
        connections[0].close()

    monkeypatch.setattr(client_connection.ClientConnection, "start", note_start)
    monkeypatch.setattr(connector.Connector, "_note_alive", note_alive)

    async def scenario() -> None:
        with pytest.raises(client.Closed):
            await done(adapter.connect([url, url], "board", token="tok"))

    await run(adapter, scenario)
    assert is_alive.is_set()


@adapters
@pytest_twisted.ensureDeferred
async def test_connect_says_why_it_has_failed(adapter: Any, url: str) -> None:
    async def scenario() -> None:
        with pytest.raises(client.Unauthorized):
            await done(adapter.connect(url, "board", token="wrong"))
        with pytest.raises(client.Unavailable, match=":1: the connection was refused"):
            await done(adapter.connect("http://127.0.0.1:1", "board", token="tok"))
        with pytest.raises(client.Unauthorized, match="ZeroDivisionError"):
            await done(adapter.connect(url, "board", get_token=lambda: 1 / 0))
        with pytest.raises(client.Unavailable, match=":1: the connection was refused"):
            await done(adapter.connect("http://127.0.0.1:1", "board", get_token=lambda: 1 / 0))
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"http://127.0.0.1:{silent.getsockname()[1]}"
            with pytest.raises(client.Timeout):
                await done(adapter.connect(address, "board", token="tok", timeout=0.1))

    await run(adapter, scenario)
    assert [one for one in threading.enumerate() if one.name == "nuntwist"] == []


@adapters
@pytest_twisted.ensureDeferred
async def test_long_responses_arrive_compressed(
    adapter: Any, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    original = ClientWebSocket.receive

    def counted(socket: ClientWebSocket, data: bytes) -> None:
        sizes.append(len(data))
        original(socket, data)

    async def scenario() -> None:
        db = await done(adapter.connect(url, "board", token="tok"))
        await done(db.set("long", "x" * 100_000))
        assert await done(db.get("long")) == "x" * 100_000
        await done(db.close())

    monkeypatch.setattr(ClientWebSocket, "receive", counted)
    await run(adapter, scenario)
    assert 0 < sum(sizes) < 10_000


@adapters
@pytest_twisted.ensureDeferred
async def test_a_response_over_the_message_limit_is_not_accepted(adapter: Any, url: str) -> None:
    async def scenario() -> None:
        db = await done(adapter.connect(url, "board", token="tok", max_message_bytes=10_000))
        await done(db.set("big", "x" * 20_000))
        with pytest.raises(client.Timeout, match="limit"):
            await done(db.get("big", timeout=1))
        await done(db.close())

    await run(adapter, scenario)


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, int, int]]:
    """Yield a CA file, a port with a valid certificate, and a port with an expired one."""
    place = tmp_path_factory.mktemp("tls")
    authority = Authority(place / "ca", has_key_usage=False)
    good = authority.issue(place / "good")
    expired = authority.issue(place / "expired", timedelta(days=-2), timedelta(days=-1))
    form = "ssl:0:interface=127.0.0.1:privateKey={}:certKey={}"
    variables = {"NUN_HTTP_ADDR": form.format(*good), "NUN_WS_ADDR": form.format(*expired)}
    with Process(place, variables=variables) as node:
        with client.connect(
            f"https://127.0.0.1:{node.address('HTTP')[1]}",
            "$admin",
            user=USER,
            token=PASSWORD,
            ca_file=authority.file,
        ) as db:
            db.command("create-db board tok")
        yield authority.file, node.address("HTTP")[1], node.address("WebSocket")[1]


@adapters
@pytest_twisted.ensureDeferred
async def test_a_wrong_certificate_is_refused(
    adapter: Any, secure: tuple[Path, int, int], tmp_path: Path
) -> None:
    trusted, port, expired = secure
    here = f"https://127.0.0.1:{port}"
    wrong = [
        (here, None),
        (here, Authority(tmp_path).file),
        (f"https://localhost:{port}", trusted),
        (f"https://127.0.0.1:{expired}", trusted),
    ]

    async def scenario() -> None:
        db = await done(adapter.connect(here, "board", token="tok", ca_file=trusted))
        await done(db.set("k", 1))
        await done(db.close())
        for address, ca_file in wrong:
            with pytest.raises(client.Unavailable, match="its certificate is not trusted"):
                await done(adapter.connect(address, "board", token="tok", ca_file=ca_file))
        bundle = tmp_path / "bundle.pem"
        bundle.write_text((tmp_path / "ca.pem").read_text() + trusted.read_text(), newline="\r\n")
        db = await done(adapter.connect(here, "board", token="tok", ca_file=bundle))
        await done(db.close())
        bundle.write_text(trusted.read_text().replace("MII", "AAA"))
        for ca_file in (__file__, bundle, tmp_path / "missing"):
            with pytest.raises(client.Invalid, match="cannot be used"):
                await done(adapter.connect(here, "board", token="tok", ca_file=ca_file))

    await run(adapter, scenario)


@pytest.mark.smoke
def test_threads_can_share_one_connection(url: str) -> None:
    with client.connect(url, "board", token="tok") as db, ThreadPoolExecutor(9) as pool:
        watch = db.watch("threads/*")
        reader = pool.submit(lambda: [dict(one) for one in watch])
        sums = list(pool.map(lambda _: db.increment("threads/a"), range(200)))
        list(pool.map(lambda _: db.update("threads/b", lambda n: n + 1, default=0), range(100)))
        assert (sorted(sums), db.get("threads/b")) == (list(range(1, 201)), 100)
        watch.close()
        assert reader.result(10)


def test_a_cancelled_reader_loses_no_change(url: str) -> None:
    async def scenario() -> None:
        async with for_asyncio.connect(url, "board", token="tok") as db, db.watch("c/*") as watch:
            picture = await watch.next()
            for number in range(3):
                # Cancel the reader at the moment when the change wakes it.
                reader = asyncio.create_task(watch.next())
                await asyncio.sleep(0)
                wake = watch._subscription.wake
                watch._subscription.wake = lambda w=wake, r=reader: (w(), r.cancel())
                await db.set(f"c/{number}", number)
                assert reader.cancelled()
                assert (await watch.next(10)).changed == {f"c/{number}"}
            assert len(picture) == 3

    asyncio.run(scenario())


@pytest_twisted.ensureDeferred
async def test_a_write_whose_deferred_is_cancelled_is_not_sent(url: str) -> None:
    async def scenario() -> None:
        db = await for_twisted.connect(url, "board", token="tok", wait=False)
        cancelled = db.set("cancelled", 1)
        cancelled.cancel()
        with pytest.raises(CancelledError):
            await cancelled
        assert await db.get("cancelled") is None
        await db.close()

    await run(for_twisted, scenario)


def test_a_forked_child_is_refused_and_an_exit_without_close_ends_the_session(url: str) -> None:
    program = f"""
import os, sys
from nuntwist.client import Invalid, connect
db = connect({url!r}, "board", token="tok")
db.set("online/program", 1, ephemeral=True)
watch = db.watch("online/*")
if os.fork() == 0:
    try:
        db.get("k")
    except Invalid as error:
        sys.exit(str(error))
os.wait()
print(db.get("online/program"))
"""
    environment = {**os.environ, "PYTHONWARNINGS": "error,ignore::DeprecationWarning"}
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, env=environment
    )
    assert ended.stdout == "1\n"
    assert ended.stderr.startswith("this database was connected before a fork")
    with client.connect(url, "board", token="tok") as db:
        wait_until(lambda: db.get("online/program") is None, "the end of its key")


def printed_by(program: str) -> str:
    """Run a program that must end without a warning; return its output."""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=60)
    assert (ended.returncode, ended.stderr.decode()) == (0, "")
    return ended.stdout.decode()


@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"])
def test_an_atexit_function_can_still_use_the_database(url: str, patch: str) -> None:
    program = f"""
{patch}
import atexit
@atexit.register
def before_the_import():
    watch.next()
    db.set("exit/here", 1, ephemeral=True)
    print(dict(watch.next(10)))
    watch.close()
    print(list(watch))
from nuntwist.client import connect
db = connect({url!r}, "board", token="tok")
watch = db.watch("exit/*")
"""
    assert printed_by(program) == "{'exit/here': 1}\n[]\n"
    with client.connect(url, "board", token="tok") as db:
        wait_until(lambda: db.get("exit/here") is None, "the end of its key")


@pytest.mark.parametrize("first", ["", "import nuntwist.client"])
def test_greenlets_of_gevent_do_not_see_the_loop_of_a_connection(url: str, first: str) -> None:
    program = f"""
{first}
import asyncio, warnings, gevent, gevent.monkey
warnings.simplefilter("ignore", gevent.monkey.MonkeyPatchWarning)
gevent.monkey.patch_all()
from nuntwist.client import connect
def work(number):
    url, pause = {url.replace("127.0.0.1", "localhost")!r}, lambda _: gevent.sleep(0.001)
    with connect(url, "board", get_token=lambda: "tok", on_status=pause) as db:
        watch = db.watch("green/" + str(number))
        watch.next()
        shared.set("green/" + str(number), {len(first)})
        watch.next(10)
        return asyncio._get_running_loop()
async def in_a_loop_of_the_program():
    loop = asyncio.get_running_loop()
    return work(9) is loop
shared = connect({url!r}, "board", token="tok")
print([one.get() for one in [gevent.spawn(work, number) for number in range(3)]])
print(asyncio.run(in_a_loop_of_the_program()))
"""
    assert printed_by(program) == "[None, None, None]\nTrue\n"


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[Tunnels]:
    with Tunnels() as tunnels:
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://ann:p%40ss@127.0.0.1:{tunnels.port}")
        monkeypatch.setenv("no_proxy", "")
        yield tunnels


@adapters
@pytest_twisted.ensureDeferred
async def test_the_client_connects_through_the_proxy_of_the_environment(
    adapter: Any,
    url: str,
    secure: tuple[Path, int, int],
    proxy: Tunnels,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    trusted, port, _ = secure
    far = url.replace("127.0.0.1", "node.invalid")

    async def use(address: str, **options: Any) -> None:
        db = await done(adapter.connect(address, "board", token="tok", **options))
        await done(db.set("far", "x" * 200_000))
        assert len(await done(db.get("far"))) == 200_000
        await done(db.close())

    async def scenario() -> None:
        await use(url)
        assert proxy.targets == []
        await use(far)
        assert proxy.targets == [far.removeprefix("http://")]
        with pytest.raises(client.Unavailable, match="its certificate is not trusted"):
            await use(f"https://node.invalid:{port}", ca_file=trusted)
        # The certificate is for 127.0.0.1, so send even that address through the proxy.
        monkeypatch.setattr("nuntwist.client.proxy._is_local", lambda _: False)
        await use(f"https://127.0.0.1:{port}", ca_file=trusted)
        assert proxy.targets[-1] == f"127.0.0.1:{port}"
        for value, reason in ((proxy.port, "status 407"), (1, "the connection was refused")):
            monkeypatch.setenv("http_proxy", f"127.0.0.1:{value}")
            with pytest.raises(client.Unavailable, match=f"proxy 127.0.0.1:{value}: .*{reason}"):
                await use(far)
        with socket.create_server(("127.0.0.1", 0)) as silent:
            monkeypatch.setenv("http_proxy", f"127.0.0.1:{silent.getsockname()[1]}")
            with pytest.raises(client.Timeout):
                await use(far, timeout=0.1)
        monkeypatch.setenv("http_proxy", "socks5://127.0.0.1")
        with pytest.raises(client.Invalid, match="no_proxy"):
            await use(far)

    await run(adapter, scenario)


@pytest.mark.parametrize("words", [("dbs",), ("exec", "ping")])
def test_the_command_line_uses_a_proxy(
    secure: tuple[Path, int, int],
    url: str,
    proxy: Tunnels,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    words: tuple[str, ...],
) -> None:
    trusted, port, _ = secure
    far = ("-u", USER, "-p", PASSWORD, "-h", url.replace("127.0.0.1", "node.invalid"))
    tls = (*far[:4], "--ca-file", str(trusted), "-h")
    assert main([*far, *words]) == 0
    assert main([*tls, f"https://node.invalid:{port}", *words]) == 1
    assert "certificate" in capfd.readouterr().err
    monkeypatch.setattr("nuntwist.client.proxy._is_local", lambda _: False)
    assert main([*tls, f"https://127.0.0.1:{port}", *words]) == 0
    # Each successful `dbs` makes a second connection, for the counts of keys.
    assert len(proxy.targets) == (5 if words == ("dbs",) else 3)
    monkeypatch.setenv("http_proxy", f"127.0.0.1:{proxy.port}")
    assert main([*far, *words]) == 1
    assert "it has responded with status 407." in capfd.readouterr().err


def test_an_unreferenced_database_stops_its_thread(url: str) -> None:
    assert client.connect(url, "board", token="tok").get("nothing") is None
    wait_until(lambda: all(one.name != "nuntwist" for one in threading.enumerate()), "its end")


def test_a_thread_connects_after_the_main_thread_has_ended(url: str) -> None:
    by_name = url.replace("127.0.0.1", "localhost")
    program = f"""
import threading
from nuntwist.client import connect
def work():
    threading.main_thread().join()
    print(connect({by_name!r}, "board", get_token=lambda: "tok").status)
threading.Thread(target=work).start()
"""
    assert printed_by(program) == "online\n"


@adapters
@pytest_twisted.ensureDeferred
async def test_files_use_tls_and_one_tunnel_of_the_proxy(
    adapter: Any, secure: tuple[Path, int, int], proxy: Tunnels, monkeypatch: pytest.MonkeyPatch
) -> None:
    trusted, port, _ = secure
    url = f"https://127.0.0.1:{port}"
    admin = client.Admin(url, USER, PASSWORD, ca_file=trusted)
    admin.set_rules("board", '[keys.video]\nread = "anyone"\nfile = { max_bytes = "3MiB" }')
    monkeypatch.setattr("nuntwist.client.proxy._is_local", lambda _: False)
    monkeypatch.setattr("nuntwist.client.files.chunks.IDLE_SECONDS", 600)
    content = os.urandom(2_500_000)

    async def scenario() -> None:
        db = await done(adapter.connect(url, "board", token="tok", ca_file=trusted))
        await done(db.upload("video", content))
        file = await done(db.open_file("video"))
        assert await done(file.read()) == content
        assert (await done(db.file_url("video"))).startswith(f"{url}/v1/files/board/")
        await done(db.close())

    await run(adapter, scenario)
    admin.set_rules("board", None)
    assert len(proxy.targets) == 3  # The WebSocket, the chunks and the admin each have one.
