"""The accounts server in the test's process, with a controlled clock and no network.

Django can be set up only once in a process, so all tests share one server and its settings.
"""

import atexit
import functools
import itertools
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from importlib import import_module
from typing import Any
from unittest import mock
from urllib.parse import parse_qs, urlencode, urlsplit

import django
import pytest
from django.conf import settings
from django.core import mail
from django.core.management import call_command
from django.db import transaction
from django.test import Client

ORIGIN = "https://app.test"
LOGIN = "/accounts/login/"
CODE = "/accounts/login/code/"
GITHUB = "/accounts/github/login/"
_days = itertools.count(step=1000)


@functools.cache
def set_up_django() -> None:
    """Set up Django with GitHub and Google sign-in, so that all modules can be imported."""
    directory = tempfile.mkdtemp(prefix="accounts-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    variables = {
        "DJANGO_SETTINGS_MODULE": "nuntwist.accounts.settings",
        "ACCOUNTS_ORIGIN": ORIGIN,
        "ACCOUNTS_SIGN_UP": "open",
        "ACCOUNTS_DATA": directory,
        "ACCOUNTS_MAIL": "smtp://mail.test",
        "ACCOUNTS_GITHUB_ID": "id",
        "ACCOUNTS_GITHUB_SECRET": "secret",
        "ACCOUNTS_GOOGLE_ID": "id",
        "ACCOUNTS_GOOGLE_SECRET": "secret",
    }
    # django.setup() would change the time zone of the test process and close pytest's logging
    # handlers, so both are prevented.
    with mock.patch.dict(os.environ, variables, clear=True), mock.patch("time.tzset"):
        settings.LOGGING_CONFIG = None
        settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
        django.setup()


@functools.cache
def _create_tables() -> None:
    call_command("migrate", verbosity=0)


class Browser(Client):
    """A Django test client with its own cookies and IP address, which sends an Origin header."""

    def __init__(self, ip_address: str, origin: str = ORIGIN, **options: Any) -> None:
        scheme, _, host = origin.partition("://")
        super().__init__(headers={"Host": host, "Origin": origin}, **options)
        self.defaults["REMOTE_ADDR"] = ip_address
        self.scheme = scheme

    def request(self, **request: Any) -> Any:
        return super().request(**request | {"wsgi.url_scheme": self.scheme})

    def post(self, path: Any, data: Any = None, *_: Any, **options: Any) -> Any:
        """Send a URL-encoded form, as a browser does. Django's client would send multipart."""
        body = urlencode(data or {}, doseq=True)
        return super().post(path, body, "application/x-www-form-urlencoded", **options)

    def ask(self, email: str, **fields: str) -> Any:
        return self.post(LOGIN, {"email": email, **fields})

    def enter(self, code: str, **fields: str) -> Any:
        return self.post(CODE, {"code": code, **fields})

    def grant(self) -> Any:
        return self.post("/accounts/token").json()

    def sign_in(self, email: str) -> Any:
        assert self.ask(email).status_code == 302
        assert self.enter(last_code()).status_code == 302
        return self.grant()

    def return_from_github(self, redirect: Any, emails: list[Any], github_id: int = 1) -> Any:
        """Follow a redirect to GitHub and back, as a user whose first address is public."""
        profile = {"id": github_id, "login": "u", "email": emails[0]["email"]}
        return self.return_from_provider(redirect, profile, emails)

    def return_from_provider(self, redirect: Any, *documents: object) -> Any:
        """Request the callback of a provider whose API responds with these JSON documents."""
        response = mock.Mock(status_code=200, headers={"content-type": "application/json"})
        response.json.side_effect = [{"access_token": "t"}, *documents]
        query = parse_qs(urlsplit(redirect["Location"]).query)
        callback = urlsplit(query["redirect_uri"][0]).path
        with mock.patch("requests.Session.request", return_value=response):
            return self.get(callback, {"state": query["state"], "code": "1"})


def github_address(email: str, *, primary: bool = True, verified: bool = True) -> object:
    """Return an address as GitHub lists it."""
    return {"email": email, "primary": primary, "verified": verified}


def last_code() -> str:
    """Return the sign-in code in the most recent email."""
    return re.findall(r"(?m)^[A-Z0-9-]{9}$", mail.outbox[-1].body)[0]


class ImmediateExecutor(ThreadPoolExecutor):
    """Finishes each call before ``submit`` returns."""

    def submit(self, *arguments: Any, **options: Any) -> Any:
        future = super().submit(*arguments, **options)
        future.exception()
        return future


@dataclass
class Server:
    """Controls the accounts server's clock and settings, and reads its tables."""

    now: float
    monkeypatch: pytest.MonkeyPatch

    def advance(self, *, minutes: float = 0, hours: float = 0) -> None:
        self.now += 60 * minutes + 3600 * hours

    def configure(self, **changes: Any) -> None:
        self.monkeypatch.setattr(settings, "CONFIG", replace(settings.CONFIG, **changes))

    def module(self, name: str) -> Any:
        return import_module(f"nuntwist.accounts.{name}")

    def rows(self, model: str) -> Any:
        """Return the rows of a model, such as ``auth.User``."""
        return import_module("django.apps").apps.get_model(model).objects.all()


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """Yield the accounts server with empty tables.

    Its clock is moved far ahead, so that the rate limits that earlier tests used up have expired.
    """
    set_up_django()
    _create_tables()
    server = Server(now=1.8e9 + 86_400 * next(_days), monkeypatch=monkeypatch)
    monkeypatch.setattr(time, "time", lambda: server.now)
    monkeypatch.setattr(
        "django.utils.timezone.now", lambda: datetime.fromtimestamp(server.now, UTC)
    )
    monkeypatch.setattr(mail, "outbox", [], raising=False)
    with ImmediateExecutor(1) as senders, transaction.atomic():
        monkeypatch.setattr(server.module("outbox"), "_senders", senders)
        yield server
        transaction.set_rollback(True)
