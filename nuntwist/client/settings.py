"""The settings of a connection, and the checks of its URLs."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from os import PathLike
from typing import Any, Final, Literal
from urllib.parse import urlsplit

from nuntwist.base.addresses import has_credentials, split_urls
from nuntwist.client.errors import Invalid
from nuntwist.client.proxy import Proxy, proxy_for

_SCHEMES: Final = {"http": "ws", "https": "wss", "ws": "ws", "wss": "wss"}

type Status = Literal["connecting", "online", "offline", "refused", "closed"]


@dataclass(frozen=True)
class ConnectionSettings:
    """Where and how to connect; see ``connect``.

    :ivar needs_current: whether to try the next URL if a node has not caught up or has no primary.
    :ivar on_event: called with the name and the text of each node event that the client does not
        handle itself.
    :ivar logs: whether lost and regained connections are logged.
    :raise Invalid: if a URL is wrong, or both ``token`` and ``get_token`` are given.
    """

    url: str | Sequence[str]
    database: str
    token: str | None = field(default=None, repr=False)
    user: str | None = None
    get_token: Callable[[], Any] | None = None
    timeout: float | None = 10.0
    ca_file: str | PathLike[str] | None = None
    max_message_bytes: int = 64 << 20
    on_status: Callable[[Status], object] | None = None
    needs_current: bool = True
    on_event: Callable[[str, str], object] | None = None
    logs: bool = True

    def __post_init__(self) -> None:
        if not [websocket_url(url) for url in self.urls]:
            raise Invalid("give the URL of at least one node")
        if self.token and self.get_token is not None:
            raise Invalid("give either `token` or `get_token`, not both")

    @property
    def urls(self) -> list[str]:
        """The URLs of the nodes."""
        return urls_of(self.url)

    @property
    def uses_tls(self) -> bool:
        """Whether some node is reached over TLS."""
        return any(websocket_url(url).startswith("wss:") for url in self.urls)


def proxies_of(settings: ConnectionSettings) -> dict[str, Proxy | None]:
    """Return the proxy of each node, by the address of its WebSocket.

    :raise Invalid: if the environment names a proxy that cannot be used.
    """
    return {websocket_url(url): proxy_for(url) for url in settings.urls}


def urls_of(url: str | Sequence[str]) -> list[str]:
    """Return the URLs that a program has given as a list, or as a string with commas.

    :raise Invalid: if the string seems to contain a user or a password.
    """
    if not isinstance(url, str):
        return list(url)
    refuse_credentials(url)
    return split_urls(url)


def refuse_credentials(url: str) -> None:
    """Raise :class:`Invalid` if a URL seems to contain a user or a password."""
    if has_credentials(url):
        raise Invalid("the URL of a node must not contain a user or a password")


def websocket_url(url: str) -> str:
    """Return the address of the WebSocket of a node.

    :raise Invalid: if the text is not the URL of a node.
    """
    refuse_credentials(url)
    try:
        parts = urlsplit(url)
        (parts.hostname or "").encode("idna")
        is_valid = parts.scheme in _SCHEMES and parts.hostname and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid or not url.isascii() or not url.isprintable() or " " in url:
        raise Invalid(f"{url!r} is not the URL of a node, as in http://127.0.0.1:3013")
    path = parts.path.rstrip("/").removesuffix("/v1/ws")
    return f"{_SCHEMES[parts.scheme]}://{parts.netloc}{path}/v1/ws"
