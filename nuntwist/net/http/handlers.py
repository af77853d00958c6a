"""The base class of the HTTP handlers that the application layer adds to those of the database."""

from nuntwist.net.http.request import HttpRequest


class HttpHandler:
    """A row of the table ``HttpSite.handlers``. It overrides the methods that it needs.

    After the paths for monitoring, the router offers a request to the rows in their order. It
    handles the request itself if none takes it.
    """

    accepts_foreign_hosts = False
    """Whether it is also offered the requests whose ``Host`` header the database refuses."""

    def render(self, request: HttpRequest) -> int | None:
        """Respond now or later, and return ``NOT_DONE_YET``; or return None to pass."""
        return None

    def body_limit(self, method: bytes, target: bytes) -> int | None:
        """Return the maximum body size in bytes for a path and a query; or None to pass."""
        return None

    def early_refusal(self, unparsed: int, is_at_capacity: bool) -> bytes | None:
        """Return the whole response that tells a *newcomer*, a page that asks for its first token,
        to come back; or None to pass. The request is not parsed, so a crowd is refused cheaply.

        :param unparsed: the number of addresses whose requests for a first token are not parsed.
        :param is_at_capacity: whether the node has no connection or time for another page.
        """
        return None

    def waiting_renewals(self) -> int:
        """Return the number of IP addresses that wait here for the renewal of a token."""
        return 0

    async def finish(self) -> None:
        """End the running requests, because the node has stopped listening."""
