"""A token takes two queries, and is refused to every session that Django would refuse."""

from collections.abc import Callable

import pytest
from django.conf import settings
from django.contrib.auth import BACKEND_SESSION_KEY, HASH_SESSION_KEY, SESSION_KEY
from django.db import connection
from django.test.utils import CaptureQueriesContext

from tests.support.accounts_server import Browser, Server
from tests.support.accounts_server import server as server  # a fixture

pytestmark = pytest.mark.usefixtures("server")
ENDS: dict[str, Callable[[Server], object]] = {
    "signed out": lambda server: server.rows("usersessions.UserSession").get().end(),
    "expired": lambda server: server.advance(hours=90 * 24),
    "deleted": lambda server: server.rows("auth.User").delete(),
    "inactive": lambda server: server.rows("auth.User").update(is_active=False),
    "new password": lambda server: server.rows("auth.User").update(password="another"),
    "unsigned": lambda server: server.rows("sessions.Session").update(session_data="e30"),
}


def test_a_token_takes_two_queries_and_lets_the_connection_stay_open() -> None:
    ann = Browser("10.0.0.1")
    guest = ann.grant()["user"]
    ann.sign_in("ann@a.test")
    with CaptureQueriesContext(connection) as queries:
        response = ann.post("/accounts/token")
    assert len(queries) == 2
    assert (response.json()["user"], response.json()["previous"]) == (guest, None)
    assert int(response["Content-Length"]) == len(response.content)


@pytest.mark.parametrize("end", ENDS)
def test_the_end_of_a_session_takes_effect_at_the_next_token(server: Server, end: str) -> None:
    ann = Browser("10.0.0.1")
    ann.grant()
    user = ann.sign_in("ann@a.test")["user"]
    ENDS[end](server)
    grant = ann.grant()
    assert grant["guest"]
    assert grant["user"] != user


@pytest.mark.parametrize("field", [BACKEND_SESSION_KEY, HASH_SESSION_KEY, SESSION_KEY])
def test_an_incomplete_session_is_a_guest(field: str) -> None:
    ann = Browser("10.0.0.1")
    ann.sign_in("ann@a.test")
    session = ann.session
    del session[field]
    session.save()
    assert ann.grant()["guest"]


def test_a_session_lasts_until_its_last_minute(server: Server) -> None:
    ann = Browser("10.0.0.1")
    ann.sign_in("ann@a.test")
    server.advance(hours=90 * 24, minutes=-1)
    assert ann.grant()["email"] == "ann@a.test"


def test_a_client_cannot_choose_its_session_key() -> None:
    ann = Browser("10.0.0.1")
    ann.cookies[settings.SESSION_COOKIE_NAME] = "chosenbyanattacker"
    assert ann.ask("ann@a.test").status_code == 302
    assert ann.cookies[settings.SESSION_COOKIE_NAME].value != "chosenbyanattacker"
