"""A user of an application with accounts, who signs in and stores a file."""

import re
import subprocess
import sys

import httpx

from tests.support.browsers.domain import Mail
from tests.support.processes.harness import LIMIT

ORIGIN = "https://app.test"
PHOTO_RULE = """
[keys."photo"]
read = "signed-in"
write = "signed-in"
rate = "30/minute"
max_bytes = 500
file = { max_bytes = "1MiB", types = ["text/plain"] }
"""
FILE_CLIENT = """
import sys
from nuntwist.client import connect
url, token, content = sys.argv[1:]
with connect(url, "app", token=token) as db:
    if content:
        db.upload("photo", content.encode(), type="text/plain")
    print(db.file_url("photo"))
"""


class Visitor:
    """A browser behind a proxy that terminates TLS."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}"
        self.cookies: dict[str, str] = {}
        self.token = "none"

    def send(self, method: str, path: str, body: str = "") -> httpx.Response:
        headers = {
            "Host": "app.test",
            "Origin": ORIGIN,
            "X-Forwarded-For": "203.0.113.7",
            "X-Forwarded-Proto": "https",
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/x-www-form-urlencoded",
            "Cookie": "; ".join(map("=".join, self.cookies.items())),
        }
        with httpx.Client(trust_env=False, verify=False, timeout=LIMIT) as client:
            response = client.request(method, self.url + path, headers=headers, content=body)
        self.cookies.update(response.cookies)
        return response

    def submit(self, path: str, field: str) -> None:
        self.send("GET", path).raise_for_status()
        body = f"{field}&csrfmiddlewaretoken={self.cookies['csrftoken']}"
        assert self.send("POST", path, body).status_code == 302

    def sign_in(self, email: str = "ann@example.com") -> str:
        """Sign in, and return the code."""
        self.submit("/accounts/login/", f"email={email}")
        (code,) = re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop(email))
        self.submit("/accounts/login/code/", f"code={code}")
        return str(code)

    def photo(self, upload: str = "") -> str:
        """Get a new token, optionally upload a file, and download the file."""
        self.token = self.send("POST", "/accounts/token").json()["token"]
        # The thread of a client in this process could be in another network namespace.
        command = [sys.executable, "-c", FILE_CLIENT, self.url, self.token, upload]
        url = subprocess.check_output(command, text=True, timeout=600).strip()
        return self.send("GET", url.removeprefix(self.url)).text
