"""The application of ``nun-db init --accounts``, with a feed, photos, a video, routes and a job."""

import asyncio
import io
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from PIL import Image

from nuntwist.client import connect
from tests.support.browsers.domain import Mail, caddy, served
from tests.support.processes.harness import LIMIT, clean_environment, wait_until
from tests.support.processes.ports import free_ports

NUN_DB = (sys.executable, "-m", "nuntwist.cli")
EXAMPLES = Path(__file__).parents[3] / "examples"
PASSWORD = "a-long-password"
IMAGES = 6
IMAGE_BYTES = 400_000
PHOTO_BYTES = 3_000_000
VIDEO_BYTES = 8_000_000
FEED_LENGTH = 50
MAIL_SECONDS = 1.5
RULES = """
[keys."names/{user}"]
write = "{user}"
schema.type = "string"

[keys."likes/{user}/{post}"]
write = "{user}"
schema.type = "boolean"

[keys."media/{user}/{id}"]
read = "anyone"
write = "{user}"
file = {}

[keys."posts/{id}"]
list = "anyone"

[functions.feed]
call = "anyone"

[functions.post]
call = "anyone"
"""
FUNCTIONS = f"""
import time

from nuntwist.app import Response

@app.query
def feed(context):
    posts = context.query("posts/*", limit={FEED_LENGTH}, reverse=True).values()
    return [
        post | dict(
            name=context.get("names/" + post["author"]),
            liked=context.get("likes/" + context.user + "/" + post["id"]),
        )
        for post in posts
    ]

@app.job
def moderate(db, id: str):
    db.get("posts/" + id)

@app.transaction
def post(context, text: str) -> str:
    id = "%05d" % context.count("posts/*")
    context.set("posts/" + id, dict(id=id, author=context.user, text=text))
    context.schedule(moderate, dict(id=id))
    return id

@app.route("/api/name")
def name(db, request):
    return Response(json=db.get("names/" + request.user))

@app.route("/api/report")
def report(db, request):
    time.sleep(1)
    return Response(json="done")

@app.route("/api/homework", methods=["POST"], max_bytes=4 << 20)
def homework(db, request):
    return Response(json=len(request.body))
"""
SCRIPT = """
window.failures = [];
db.watchCall("feed", {}, (posts) => (window.feed = posts), (error) => failures.push(error.message));

window.showAlbum = (count) => Promise.all(Array.from({ length: count }, async (_, number) => {
  const image = new Image();
  image.src = await db.fileUrl(`media/album/${number}`);
  await new Promise((resolve) => {
    image.onload = resolve;
    image.onerror = () => resolve(failures.push(`photo ${number} is broken`));
  });
}));

window.postPhoto = (size) => db.upload(`media/${db.user}/photo`, new Blob([new Uint8Array(size)]));
"""


class SlowMail(Mail):
    """A mail server that takes as long as a real one."""

    def handle(self) -> None:
        time.sleep(MAIL_SECONDS)
        super().handle()


def picture(size: int) -> bytes:
    """Return a PNG file that is padded to ``size`` bytes."""
    file = io.BytesIO()
    Image.new("RGB", (8, 8)).save(file, "PNG")
    return file.getvalue() + os.urandom(size - file.tell())


class DaySite:
    """The deployed application.

    :ivar port: the port of Caddy, or else of the node.
    :ivar public_port: the port in ``origin``, at which the real browser's slow line begins.
    :ivar trust: trusts the certificate of Caddy; None without Caddy.
    :ivar handshakes: limits how many connections are being opened, because one process plays all
        users, and could not finish a thousand TLS handshakes in time.
    """

    def __init__(self, place: Path, memory: str, mail: str, has_caddy: bool) -> None:
        self.node_port, caddy_port, self.public_port = free_ports(3)
        self.port = caddy_port if has_caddy else self.node_port
        # With http://localhost, the accounts server would turn its limits off.
        host = "https://localhost" if has_caddy else "http://day.localhost"
        self.origin = f"{host}:{self.public_port}"
        self.trust: ssl.SSLContext | None = None
        self.handshakes = asyncio.Semaphore(50)
        self.log = place / "log"
        self._folder = place / "app"
        self._server: subprocess.Popen[bytes] | None = None
        self._environment = clean_environment(
            NUN_USER="admin",
            NUN_PWD=PASSWORD,
            NUN_DBS_DIR=str(place / "data"),
            NUN_TOTAL_MEMORY=memory,
            NUN_TRUSTED_PROXIES="127.0.0.1" if has_caddy else "",
            PORT=str(self.node_port),
            ACCOUNTS_ORIGIN=self.origin,
            ACCOUNTS_SIGN_UP="open",
            ACCOUNTS_MAIL=f"smtp://{mail}",
        )

    def write_application(self) -> None:
        subprocess.run([*NUN_DB, "init", "--accounts", self._folder], check=True)
        self._append("rules.toml", RULES)
        self._append("functions.py", FUNCTIONS)
        self._append("public/app.js", SCRIPT)
        for number in range(IMAGES):
            (self._folder / f"public/{number}.png").write_bytes(picture(IMAGE_BYTES))

    def write_example(self, name: str) -> None:
        """Serve the rules of an example in place of the application."""
        (self._folder / "public").mkdir(parents=True)
        (self._folder / "public/index.html").write_text(name)
        shutil.copy(EXAMPLES / name / "rules.toml", self._folder)

    def _append(self, name: str, text: str) -> None:
        with (self._folder / name).open("a") as file:
            file.write(text)

    def fill(self, album_size: int) -> None:
        """Store the posts and the files of earlier days."""
        url = f"http://127.0.0.1:{self.node_port}"
        photo = picture(PHOTO_BYTES)
        with connect(url, "app", user="admin", token=PASSWORD, timeout=LIMIT) as db:
            for number in range(FEED_LENGTH):
                post = {"id": f"{number:05}", "author": f"author{number}", "text": "Hello! " * 20}
                db.set(f"posts/{post['id']}", post)
                db.set(f"names/{post['author']}", f"Author {number}")
            for number in range(IMAGES):
                db.upload(f"media/images/{number}", picture(IMAGE_BYTES), type="image/png")
            for number in range(album_size):
                db.upload(f"media/album/{number}", photo, type="image/png")
            db.upload("media/videos/0", os.urandom(VIDEO_BYTES), type="video/mp4")

    def start(self) -> None:
        command = [*NUN_DB, "serve", "--bind=127.0.0.1", self._folder]
        with self.log.open("ab") as output:
            offset = output.tell()
            server = subprocess.Popen(command, env=self._environment, stdout=output, stderr=output)
        self._server = server

        def has_logged(text: str) -> bool:
            assert server.poll() is None, "the server has ended"
            return text.encode() in self.log.read_bytes()[offset:]

        wait_until(lambda: has_logged("is ready"), "the node")
        if "auth.accounts" in (self._folder / "rules.toml").read_text():
            wait_until(lambda: has_logged("accounts server listens"), "the accounts server")

    def stop(self) -> None:
        if self._server is not None:
            self._server.terminate()
            assert self._server.wait(LIMIT) == 0

    def deploy(self) -> None:
        """Replace the server by one with other rules and another script."""
        self.stop()
        self._append("rules.toml", '\n[keys.news]\nread = "anyone"\n')
        self._append("public/app.js", "window.release = 2;\n")
        self.start()

    def warnings(self) -> list[str]:
        """Return the warnings and errors of the node and its child processes."""
        return re.findall(r"(?im)^.*\b(?:warn|warning|error|critical)\b.*", self.log.read_text())


@contextmanager
def running_site(
    place: Path, memory: str, *, has_caddy: bool, example: str = ""
) -> Iterator[DaySite]:
    """Serve the application with the default settings for a machine with this much memory."""
    with served(SlowMail) as mail, ExitStack() as stack:
        site = DaySite(place, memory, mail, has_caddy)
        if has_caddy:
            node = f"127.0.0.1:{site.node_port}"
            proxy = caddy(place, site.port, NODE_ADDRESS=node)
            site.trust = stack.enter_context(proxy)
        if example:
            site.write_example(example)
        else:
            site.write_application()
        stack.callback(lambda: print(site.log.read_text()))
        stack.callback(site.stop)
        site.start()
        yield site
