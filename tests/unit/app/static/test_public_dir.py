"""The files of the public directory, as a client of the HTTP port sees them."""

import gzip
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from nuntwist.app.static import gzip_cache
from nuntwist.app.static.public_dir import TYPES
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.testing import Connection, MemoryNode, MemoryTransport
from tests.fuzz.target import nothing_fails

DATA = bytes(range(250)) * 4
LARGE = DATA * 1000
NAVIGATION = "Accept: text/html,application/xhtml+xml,*/*;q=0.8"


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


Get = Callable[..., Response]


@pytest.fixture
def public(tmp_path: Path) -> Path:
    public = tmp_path / "public"
    for name in (
        "index.html",
        "docs/index.html",
        "assets/a b.js",
        "é.css",
        ".well-known/security.txt",
        ".env",
        ".git/config",
        "docs/.secret",
        ".well-known/.secret",
        "docs/.well-known/a",
        "../outside",
        "../public-not/a",
    ):
        (public / name).parent.mkdir(parents=True, exist_ok=True)
        (public / name).write_text(name)
    (public / "data").write_bytes(DATA)
    return public


@pytest.fixture
def node(public: Path) -> Iterator[MemoryNode]:
    with nothing_fails():
        yield MemoryNode(public=str(public))


@pytest.fixture
def get(node: MemoryNode) -> Get:
    def get(path: str, *headers: str, method: bytes = b"GET") -> Response:
        given = [header.encode("latin-1") for header in headers]
        head, body = node.request(method, b"", path.encode(), *given)
        first, *lines = head.decode().split("\r\n")
        found = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
        if method == b"GET":
            assert int(found.get("content-length", 0)) == len(body)
        return Response(int(first.split()[1]), found, body)

    return get


# -- which file is served --


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("/", "index.html"),
        ("/docs/", "docs/index.html"),
        ("/assets/a%20b.js?v=1", "assets/a b.js"),
        ("/%C3%A9.css", "é.css"),
        ("/.well-known/security.txt", ".well-known/security.txt"),
    ],
)
def test_a_file_is_served(get: Get, path: str, name: str) -> None:
    response = get(path)
    assert (response.status, response.body) == (200, name.encode())


@pytest.mark.parametrize(
    "path",
    [
        "/.env",
        "/%2eenv",
        "//.env",
        "/x%2f..%2f.env",
        "/x%2f..%2f.git/config",
        "/%2f.env",
        "/docs/.secret",
        "/docs%2F.secret",
        "/.well-known/.secret",
        "/docs/.well-known/a",
        "/.well-known/../.env",
        "/.well-known%2f..%2f.env",
        "/../outside",
        "/%2e%2e%2foutside",
        "/a%00",
        "/data%00.js",
        "data",
    ],
)
def test_hidden_files_and_invalid_paths_are_not_found(get: Get, path: str) -> None:
    assert get(path).status == get(path, NAVIGATION).status == 404


@pytest.mark.parametrize("path", ["/assets", "/assets/", "/data/", "/%ff", "/" + "a" * 5000])
def test_a_path_that_names_no_file_is_not_found(get: Get, path: str) -> None:
    assert get(path).status == 404


@pytest.mark.parametrize("target", ["../outside", "../public-not/a", ".env", "link", "/dev/zero"])
def test_a_symlink_to_a_non_public_file_is_not_followed(
    get: Get, public: Path, target: str
) -> None:
    (public / "link").symlink_to(target)
    (public / "above").symlink_to("..")
    assert get("/link").status == get("/above/outside").status == 404


def test_links_to_public_files_and_to_the_directory_are_followed(public: Path) -> None:
    (public / "link.js").symlink_to("data")
    (public.parent / "current").symlink_to("public")
    node = MemoryNode(public=str(public.parent / "current"))
    head, body = node.request(b"GET", path=b"/link.js")
    assert body == DATA
    assert b"text/javascript" in head


def test_a_fifo_is_not_opened(get: Get, public: Path) -> None:
    os.mkfifo(public / "fifo")
    assert get("/fifo").status == 404


@pytest.mark.parametrize(
    ("path", "location"),
    [("/docs", "./docs/"), ("/docs?a=%20&b", "./docs/?a=%20&b"), ("//docs", "./docs/")],
)
def test_a_directory_without_a_trailing_slash_is_redirected(
    get: Get, path: str, location: str
) -> None:
    response = get(path)
    assert (response.status, response.headers["location"]) == (301, location)


@pytest.mark.parametrize("path", ["/board/42", "/board/", "/users/ann.lee", "/assets"])
def test_a_navigation_to_an_unknown_path_gets_index_html(get: Get, public: Path, path: str) -> None:
    response = get(path, NAVIGATION)
    assert (response.status, response.body, response.headers["vary"]) == (
        200,
        b"index.html",
        "accept",
    )
    assert get(path, "Accept: */*").status == 404
    (public / "index.html").unlink()
    assert get(path, NAVIGATION).status == 404


@pytest.mark.parametrize("path", ["/app.js", "/a/b.PNG", "/v1", "/v1/x", "/.well-known/x"])
def test_a_missing_asset_or_api_path_gets_no_fallback_page(
    get: Get, public: Path, path: str
) -> None:
    assert get(path, NAVIGATION).status == 404
    (public / "200.html").touch()
    assert get(path, NAVIGATION).status == 404


@pytest.mark.parametrize(
    ("name", "content_type"),
    [
        ("a.js.map", "application/json"),
        ("a.mjs", "text/javascript; charset=utf-8"),
        ("a.HTML", "text/html; charset=utf-8"),
        ("a.wasm", "application/wasm"),
        ("a.woff2", "font/woff2"),
        ("a.unknown", "application/octet-stream"),
        ("a.html.gz", "application/gzip"),
        ("a", "application/octet-stream"),
    ],
)
def test_the_content_type_follows_the_file_extension(
    get: Get, public: Path, name: str, content_type: str
) -> None:
    (public / name).touch()
    headers = get(f"/{name}").headers
    assert (headers["content-type"], headers["x-content-type-options"]) == (content_type, "nosniff")


COMMON_TYPES = """
    epub=application/epub+zip json,map=application/json webmanifest=application/manifest+json
    doc=application/msword pdf=application/pdf eps,ps=application/postscript rtf=application/rtf
    m3u,m3u8=application/vnd.apple.mpegurl xls=application/vnd.ms-excel
    ppt=application/vnd.ms-powerpoint wasm=application/wasm tar=application/x-tar
    xhtml=application/xhtml+xml rdf,xsl=application/xml zip=application/zip aac=audio/aac
    flac=audio/flac m4a=audio/mp4 mp3=audio/mpeg ogg=audio/ogg opus=audio/opus wav=audio/x-wav
    otf=font/otf ttf=font/ttf woff=font/woff woff2=font/woff2 avif=image/avif bmp=image/bmp
    gif=image/gif heic=image/heic jpeg,jpg=image/jpeg png=image/png svg=image/svg+xml
    tif,tiff=image/tiff ico=image/vnd.microsoft.icon webp=image/webp ics=text/calendar
    css=text/css csv=text/csv htm,html=text/html js,mjs=text/javascript md=text/markdown
    srt,txt=text/plain tsv=text/tab-separated-values vtt=text/vtt vcf=text/x-vcard xml=text/xml
    mp4=video/mp4 mpeg,mpg=video/mpeg mov=video/quicktime webm=video/webm
"""


def test_the_common_extensions_have_the_same_types_in_every_version_of_python() -> None:
    for row in COMMON_TYPES.split():
        extensions, content_type = row.split("=")
        for extension in extensions.split(","):
            assert TYPES[f".{extension}"] == content_type


@pytest.mark.parametrize("path", ["/sites/example.ai", "/users/ann@example.me"])
def test_a_route_that_ends_like_a_rare_extension_gets_the_fallback_page(
    get: Get, path: str
) -> None:
    assert get(path, NAVIGATION).body == b"index.html"


# -- versions and ranges --


@pytest.mark.parametrize("age", [0, 1000])
def test_a_replaced_file_is_sent_again_whatever_its_date(get: Get, public: Path, age: int) -> None:
    tag = get("/data").headers["etag"]
    cached = (
        f'If-None-Match: "other", W/{tag}',
        "If-Modified-Since: Fri, 01 Jan 2100 00:00:00 GMT",
    )
    assert get("/data", *cached).status == 304
    assert get("/data", "Range: bytes=1-", f"If-Range: {tag}", f"If-Match: {tag}").status == 206
    date = (public / "data").stat().st_mtime_ns - age * 10**9
    (public / "new").write_bytes(DATA[::-1])
    os.utime(public / "new", ns=(date, date))
    (public / "new").replace(public / "data")
    assert get("/data", *cached).body == DATA[::-1]
    assert get("/data", "Range: bytes=1-", f"If-Range: {tag}").body == DATA[::-1]
    assert get("/data", "Range: bytes=1-", f"If-Match: {tag}").status == 412


@pytest.mark.parametrize(
    ("asked", "first", "last"),
    [("0-0", 0, 0), ("990-", 990, 999), ("5-5000", 5, 999), ("-10", 990, 999), ("-200000", 0, 999)],
)
def test_a_single_range_is_served_and_clamped_to_the_file(
    get: Get, asked: str, first: int, last: int
) -> None:
    response = get("/data", f"Range: bytes={asked}")
    assert (response.status, response.body) == (206, DATA[first : last + 1])
    assert response.headers["content-range"] == f"bytes {first}-{last}/1000"


@pytest.mark.parametrize("asked", ["0-1,5-6", "\xff-", "-", "", "9-1", "0-" + "9" * 5000])
def test_multiple_or_invalid_ranges_get_the_whole_file(get: Get, asked: str) -> None:
    response = get("/data", f"Range: bytes={asked}")
    assert (response.status, response.body) == (200, DATA)


@pytest.mark.parametrize("asked", ["1000-", "1000-2000", "-0"])
def test_a_range_beyond_the_end_is_refused(get: Get, asked: str) -> None:
    response = get("/data", f"Range: bytes={asked}")
    assert (response.status, response.headers["content-range"]) == (416, "bytes */1000")


def test_head_returns_the_length_without_a_body(get: Get) -> None:
    response = get("/data", method=b"HEAD")
    assert (response.status, response.headers["content-length"], response.body) == (
        200,
        "1000",
        b"",
    )


# -- large files --


def stalled_download(node: MemoryNode, public: Path, more: bytes = b"") -> Connection:
    """Request a large file as a client whose buffer is full after each write."""
    (public / "large").write_bytes(LARGE)
    client = Connection(node, node.site)
    transport, write = client.transport, client.transport.write

    def fill(data: bytes) -> None:
        write(data)
        if transport.producer is not None:
            transport.producer.pauseProducing()

    transport.write = fill  # type: ignore[method-assign]  # A real transport pauses like this.
    client.deliver(b"GET /large HTTP/1.1\r\nHost: localhost\r\n" + more + b"\r\n")
    return client


def read_on(client: Connection) -> bytes:
    """Return the data sent so far, and let the node send more."""
    data = client.taken()
    assert client.transport.producer is not None
    client.transport.producer.resumeProducing()
    client.node.settle()
    return data


def test_a_large_range_is_sent_whole(get: Get, public: Path) -> None:
    (public / "large").write_bytes(LARGE)
    assert get("/large", "Range: bytes=7-900000").body == LARGE[7:900001]


def test_a_slow_client_gets_a_file_piece_by_piece(node: MemoryNode, public: Path) -> None:
    client = stalled_download(node, public, b"\r\nGET /docs/ HTTP/1.1\r\nHost: localhost\r\n")
    pieces = []
    for _ in range(100):
        pieces.append(read_on(client))
        node.clock.advance(40)
        if pieces[-1].endswith(b"docs/index.html"):
            break
    assert max(map(len, pieces)) < 16 << 10
    body = b"".join(pieces).partition(b"\r\n\r\n")[2]
    assert body.startswith(LARGE + b"HTTP/1.1 200 ")
    assert body.endswith(b"docs/index.html")


def test_a_client_that_stops_reading_is_closed(node: MemoryNode, public: Path) -> None:
    client = stalled_download(node, public)
    node.clock.advance(590)
    assert not client.closed
    node.clock.advance(45)
    assert client.closed
    assert LARGE.startswith(client.taken().partition(b"\r\n\r\n")[2])


@pytest.mark.parametrize("change", [lambda path: path.write_bytes(LARGE[::-1]), os.mkfifo, id])
def test_a_download_is_aborted_when_its_file_is_replaced_or_removed(
    node: MemoryNode, public: Path, change: Callable[[Path], object]
) -> None:
    client = stalled_download(node, public)
    (public / "large").rename(public / "old")
    change(public / "large")
    read_on(client)
    assert (client.taken(), client.transport.aborted) == (b"", True)
    assert "nuntwist_download_failures_total 1.0" in node.monitoring.text().decode()


def test_a_file_that_cannot_be_opened_gets_an_error(
    get: Get, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object) -> int:
        raise OSError(24, "Too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        response = get("/data")
    assert (response.status, response.headers.get("etag")) == (503, None)


def test_downloads_behind_a_proxy_count_for_their_client(
    public: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    policy = PolicySettings(per_address=1, proxies=("192.168.1.1",))
    node, behind = MemoryNode(policy=policy, public=str(public)), b"X-Forwarded-For: 10.0.0.1"

    def counted_transport() -> MemoryTransport:
        transport = MemoryTransport()
        vars(transport)["slot"] = node.policy.connections.add("192.168.1.1")
        return transport

    monkeypatch.setattr("nuntwist.testing.MemoryTransport", counted_transport)
    client = stalled_download(node, public, behind + b"\r\n")
    assert node.request(b"GET", b"", b"/data", behind)[0].startswith(b"HTTP/1.1 429 ")
    node.policy.connections.remove(client.transport.slot)
    client.close()
    for _ in range(2):
        assert node.request(b"GET", b"", b"/data", behind)[1] == DATA


def test_the_fallback_page_is_served_only_for_unknown_paths(get: Get, public: Path) -> None:
    (public / "200.html").write_text("fallback")
    assert get("/room/7", NAVIGATION).body == b"fallback"
    assert get("/room/7", "Accept: */*").status == 404
    assert get("/", NAVIGATION).body == b"index.html"


# -- the files of a site generator or a bundler --


def test_a_page_needs_no_extension(get: Get, public: Path) -> None:
    (public / "about.html").write_text("about")
    assert get("/about", NAVIGATION).body == b"about"
    assert get("/about/?a", NAVIGATION).headers["location"] == "../about?a"


def test_the_page_for_404_precedes_the_index_but_not_the_fallback(get: Get, public: Path) -> None:
    (public / "404.html").write_text("missing")
    response = get("/nowhere", NAVIGATION, "Range: bytes=0-1", "If-None-Match: *")
    assert (response.status, response.body) == (404, b"missing")
    (public / "200.html").write_text("application")
    assert get("/nowhere", NAVIGATION).body == b"application"
    assert get("/nowhere.js").status == 404


@pytest.mark.parametrize(
    ("name", "is_kept"),
    [
        ("assets/index-B3x9_Pq1.js", True),
        ("assets/index-DiwrgTdA.css", True),
        ("assets/main.3f2a9c1b.js", True),
        ("assets/logo.3f2a9c1b.png", True),
        ("assets/prices-B2B-2026.pdf", False),
        ("assets/prices-B2B-2026.js", False),
        ("assets/hero-iPhone15.png", False),
        ("assets/Roboto-SemiBold.ttf", False),
        ("assets/photo-20260101.jpg", False),
        ("assets/app-logo-v2.png", False),
        ("assets/icon-1024x768.png", False),
        ("index-B3x9_Pq1.js", False),
    ],
)
def test_only_a_hashed_asset_is_kept(get: Get, public: Path, name: str, is_kept: bool) -> None:
    assert "immutable" not in get(f"/{name}", NAVIGATION).headers["cache-control"]
    (public / name).touch()
    assert ("immutable" in get(f"/{name}").headers["cache-control"]) == is_kept


def test_each_version_of_a_bundle_is_compressed(get: Get, public: Path) -> None:
    accepted = "Accept-Encoding: gzip"
    for content in (LARGE, LARGE + b"new"):
        (public / "app.js").write_bytes(content)
        response = get("/app.js", accepted)
        assert gzip.decompress(response.body) == content
        assert response.headers["vary"] == "accept-encoding"
    assert get("/app.js", accepted, "If-None-Match: " + response.headers["etag"]).status == 304
    assert get("/app.js", accepted, "Range: bytes=-3").body == b"new"
    assert get("/app.js").body == content


def test_a_full_cache_compresses_nothing_until_it_is_reset(
    get: Get, node: MemoryNode, public: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_compressed(name: str) -> bool:
        return "content-encoding" in get(f"/{name}.js", "Accept-Encoding: gzip").headers

    monkeypatch.setattr(gzip_cache, "CACHE_BYTES", 1)
    for name in "ab":
        (public / f"{name}.js").write_bytes(LARGE)
    assert list(map(is_compressed, "aba")) == [True, False, True]
    node.clock.advance(gzip_cache.RESET_SECONDS + 1)
    assert is_compressed("b")
