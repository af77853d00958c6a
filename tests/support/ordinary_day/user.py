"""A person who uses the application, and makes the requests that its page would make.

Unlike the JavaScript client, this one never retries or reconnects by itself, so that every refusal
and every closed connection fails the test.
"""

import asyncio
import itertools
import json
import re
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import urlencode

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed

from tests.support.browsers.domain import Mail
from tests.support.ordinary_day.network import BrowserConnection, BrowserHttp, dial
from tests.support.ordinary_day.site import FEED_LENGTH, IMAGE_BYTES, IMAGES, VIDEO_BYTES

ASSETS = ("/style.css", "/app.js", "/nuntwist.js", "/nuntwist-accounts.js")


class PageSocket:
    """The WebSocket of an open page.

    :ivar feed: the latest result of the query function.
    """

    def __init__(self, websocket: ClientConnection) -> None:
        self.websocket = websocket
        self.feed: list[Any] = []
        self._ids = itertools.count(1)
        self._responses: dict[int, Any] = {}
        self._failures: list[object] = []
        self._has_news = asyncio.Event()
        self._reader = asyncio.create_task(self._read())

    async def _read(self) -> None:
        with suppress(ConnectionClosed):
            async for text in self.websocket:
                for line in text.splitlines():
                    self._receive(json.loads(line))
                self._has_news.set()
        self._failures.append(f"the WebSocket was closed: {self.websocket.close_reason!r}")
        self._has_news.set()

    def _receive(self, message: Any) -> None:
        if "error" in message:
            self._failures.append(message)
        elif "id" in message:
            self._responses[message["id"]] = message["result"]
        for window in message.get("params", {}).get("windows", ()):
            if "error" in window:
                self._failures.append(window)
            self.feed = window.get("value", self.feed)

    async def until(self, condition: Callable[[], object]) -> None:
        while not self._failures and not condition():
            self._has_news.clear()
            await self._has_news.wait()
        assert not self._failures

    async def call(self, method: str, **params: Any) -> Any:
        number = next(self._ids)
        request = {"jsonrpc": "2.0", "id": number, "method": method, "params": params}
        await self.websocket.send(json.dumps(request))
        await self.until(lambda: number in self._responses)
        return self._responses.pop(number)


class OrdinaryUser:
    """One person with one browser."""

    def __init__(self, name: str, http: BrowserHttp, *, has_feed: bool = True) -> None:
        self._name = name
        self._http = http
        self._has_feed = has_feed
        self._token = ""
        self._id = ""
        self._session = ""
        self._writes = itertools.count(1)
        self._sockets: list[PageSocket] = []
        self._videos: list[BrowserConnection] = []

    @property
    def _socket(self) -> PageSocket:
        return self._sockets[-1]

    async def _write(self, method: str, **params: Any) -> Any:
        return await self._socket.call(method, once=next(self._writes), **params)

    async def load_page(self) -> None:
        """Open the page, or reload it."""
        if self._sockets:
            await self.check_connection()
            await self._socket.websocket.close()
        await self._http.fetch("GET", "/")
        await asyncio.gather(*(self._http.fetch("GET", path) for path in ASSETS))
        await self.get_token()
        self._session = secrets.token_hex(16)
        self._writes = itertools.count(1)
        await self.connect()
        await self._write("set", key=f"names/{self._id}", value=self._name)
        await self.ask_route()

    async def get_token(self) -> None:
        grant = json.loads(await self._http.fetch("POST", "/accounts/token"))
        self._token = grant["token"]
        self._id = grant["user"]

    async def renew_token(self) -> None:
        await self.get_token()
        await self._socket.call("login", database="app", token=self._token, session=self._session)

    async def _open_socket(self) -> None:
        site = self._http.site
        websocket = await connect(
            site.origin.replace("http", "ws", 1) + "/v1/ws",
            sock=await dial(self._http.address, site.port),
            ssl=site.trust,
            origin=site.origin,
            open_timeout=None,
            ping_interval=None,
        )
        self._sockets.append(PageSocket(websocket))

    async def join_talk(self) -> None:
        """Do what the page of the example qa does."""
        await self._http.fetch("GET", "/")
        await self._open_socket()
        call = self._socket.call
        login = await call("login", database="app", session=secrets.token_hex(16))
        await self._write("set", key=f"online/{login['user']}", value=self._name, ephemeral=True)
        for pattern in ("questions/*", "online/*"):
            await call("watch", query={"pattern": pattern, "count": True})
            await call("watch", query={"pattern": pattern, "limit": 30})

    async def count_audience(self) -> int:
        return int((await self._socket.call("get", pattern="online/*", count=True))["count"])

    async def open_dashboard(self) -> None:
        await asyncio.gather(*(self._http.fetch("GET", "/api/report") for _ in range(6)))

    async def connect(self) -> None:
        """Log in, and watch the feed and all that the page of the template watches."""
        await self._open_socket()
        call = self._socket.call
        await call("login", database="app", token=self._token, session=self._session)
        await call("watch", query={"pattern": f"notes/{self._id}/*", "reverse": True, "limit": 20})
        await call("watch", patterns=[f"shared/{self._id}/*", f"invitations/{self._id}/*"])
        await self._write("call", name="accept_invitations")
        if self._has_feed:
            await call("watch", call={"name": "feed", "args": {}})
            await self._socket.until(lambda: len(self._socket.feed) == FEED_LENGTH)

    async def check_connection(self) -> None:
        await self._socket.call("get", key="posts/00000")

    async def ask_route(self) -> None:
        name = await self._http.fetch("GET", "/api/name", authorization=f"Bearer {self._token}")
        assert json.loads(name) == self._name

    async def sign_in(self) -> None:
        email = f"{self._name}@school.test"
        await self._submit("/accounts/login/", email=email)
        while email not in Mail.last:
            await asyncio.sleep(0.1)
        (code,) = re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop(email))
        await self._submit("/accounts/login/code/", code=code)
        await self.load_page()
        # The rules allow this call only to an account.
        await self._write("call", name="invite", args={"email": "teacher@school.test"})

    async def _submit(self, path: str, **fields: str) -> None:
        await self._http.fetch("GET", path)
        fields["csrfmiddlewaretoken"] = self._http.cookies["csrftoken"]
        await self._http.fetch("POST", path, urlencode(fields).encode())

    async def file_url(self, key: str) -> str:
        return str((await self._socket.call("file_url", key=key))["url"])

    async def view_images(self) -> None:
        """Load a page of public images, and then one of uploaded images."""
        public = [f"/{number}.png" for number in range(IMAGES)]
        uploaded = [await self.file_url(f"media/images/{number}") for number in range(IMAGES)]
        for paths in (public, uploaded):
            images = await asyncio.gather(*(self._http.fetch("GET", path) for path in paths))
            assert [len(image) for image in images] == [IMAGE_BYTES] * IMAGES

    async def pause_video(self) -> None:
        url = await self.file_url("media/videos/0")
        self._videos.append(await self._http.begin("GET", url, range="bytes=0-"))

    async def finish_video(self) -> None:
        video = self._videos.pop()
        size = len(await video.read_body(None))
        video.close()
        assert size == VIDEO_BYTES

    async def hand_in(self, size: int) -> None:
        """Post a file to a route."""
        assert int(await self._http.fetch("POST", "/api/homework", bytes(size))) == size

    async def post_photo(self, size: int) -> None:
        key = f"media/{self._id}/{secrets.token_hex(4)}"
        ticket = await self._socket.call("upload", key=key, size=size, type="image/jpeg")
        progress = {"offset": 0}
        while "receipt" not in progress:
            offset = progress["offset"]
            chunk = bytes(min(ticket["chunk_bytes"], size - offset))
            response = await self._http.fetch("PUT", f"{ticket['url']}&offset={offset}", chunk)
            progress = json.loads(response)
        await self._write("set", key=key, value={"file": {"receipt": progress["receipt"]}})
        await self.post("Look at my photo!")

    async def post(self, text: str) -> None:
        await self._write("call", name="post", args={"text": text})

    async def see_post(self, text: str) -> None:
        await self._socket.until(lambda: self._socket.feed[0]["text"] == text)

    async def like(self) -> None:
        """Like the newest post, and see the like in the feed."""
        socket = self._socket
        await self._write("set", key=f"likes/{self._id}/{socket.feed[0]['id']}", value=True)
        await socket.until(lambda: socket.feed[0]["liked"])

    def leave(self) -> None:
        self._http.close()
        for socket in self._sockets:
            socket.websocket.transport.abort()
