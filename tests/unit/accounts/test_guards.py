"""Limits on what an unauthenticated client can make the accounts server store, wait for or log."""

import json
import logging
import threading
from contextlib import ExitStack
from typing import Any
from unittest import mock
from urllib.parse import parse_qs, urlsplit

import pytest
import requests

from nuntwist.accounts import config, limits
from nuntwist.accounts.limits import OnceAMinute
from nuntwist.accounts.sign_up import SignUpPolicy
from nuntwist.app import accounts_proxy
from tests.support.accounts_server import CODE, LOGIN, Browser, Server, last_code
from tests.support.accounts_server import server as server  # a fixture

pytestmark = pytest.mark.usefixtures("server")
GITHUB = "/accounts/github/login/"


@pytest.mark.parametrize("provider", ["github", "google"])
@pytest.mark.parametrize("name", ["process", "scope", "auth_params", "action", "next"])
def test_an_unused_or_long_parameter_is_refused(
    server: Server, provider: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    path = f"/accounts/{provider}/login/"
    parameters = {name: "/" + "é" * 1000 if name == "next" else "x"}
    stranger = Browser("10.6.6.6")
    assert stranger.post(path, parameters).status_code == 400
    assert stranger.post(path, query_params=parameters).status_code == 400
    assert ("This limit is fixed" in caplog.text) == (name == "next")
    assert not server.rows("sessions.Session")


@pytest.mark.parametrize(("path", "max_bytes"), [(LOGIN, 8192), ("/accounts/token", 1024)])
def test_the_query_and_the_body_share_a_limit(path: str, max_bytes: int) -> None:
    half = "%" * (max_bytes // 2)
    stranger = Browser("10.6.6.6")
    assert stranger.generic("POST", f"{path}?{half}", half).status_code == 200
    assert f"more than {max_bytes} bytes" in stranger.generic("POST", f"{path}?{half}%", half).text
    assert stranger.post(f"{path}?{'a&' * 100}").status_code == 400


def test_a_multipart_form_is_refused_with_the_remedy() -> None:
    response = Browser("10.6.6.6").generic("POST", LOGIN, "--b--", "Multipart/Form-Data")
    assert response.status_code == 415
    assert "application/x-www-form-urlencoded" in response.text


def test_only_a_post_with_a_csrf_token_stores_a_session(server: Server) -> None:
    stranger = Browser("10.6.6.6", enforce_csrf_checks=True)
    for route in ("", "login/", "login/code/", "logout/", "sessions/", "keys", "token", "delete"):
        for path in (f"/accounts/{route}", GITHUB, f"{GITHUB}callback/"):
            for method in ("GET", "HEAD", "OPTIONS", "TRACE", "POST"):
                assert stranger.generic(method, f"{path}?next=http://[").status_code < 500
    assert not server.rows("sessions.Session")


@pytest.mark.parametrize(
    "route", ["google/login/token/", "login/error/", "inactive/", "signup/", "reauthenticate/"]
)
def test_an_unused_route_does_not_exist(route: str) -> None:
    assert Browser("10.6.6.6").get(f"/accounts/{route}").status_code == 404


def test_provider_sign_ins_are_rate_limited_per_client(server: Server) -> None:
    for _ in range(299):
        server.module("guards").PROVIDER_SIGN_INS.add("10.6.6.6", server.now)
    assert Browser("10.6.6.6").post(GITHUB).status_code == 302
    assert Browser("10.6.6.6").post("/accounts/google/login/").status_code == 429
    assert server.rows("sessions.Session").count() == 1
    assert Browser("10.0.0.1").post(GITHUB).status_code == 302


def test_a_failure_of_the_provider_is_logged_without_its_text(
    caplog: pytest.LogCaptureFixture,
) -> None:
    ann = Browser("10.0.0.1")
    state = parse_qs(urlsplit(ann.post(GITHUB)["Location"]).query)["state"]
    with mock.patch("requests.Session.request", side_effect=requests.Timeout("hidden")):
        assert ann.get(f"{GITHUB}callback/", {"state": state, "code": "1"}).status_code == 401
    assert "failed with Timeout" in caplog.text
    assert "hidden" not in caplog.text


def test_unfinished_sign_ins_are_deleted_after_minutes(server: Server) -> None:
    server.monkeypatch.setattr(server.module("sessions"), "BATCH_ROWS", 1)
    ann = Browser("10.0.0.1")
    ann.sign_in("ann@a.test")
    Browser("10.6.6.6").post(GITHUB)
    for email in ("bob@a.test", "cy@a.test"):
        Browser("10.6.6.6").ask(email)
    models = ("sessions.Session", "usersessions.UserSession", "auth.User", "account.EmailAddress")

    def counts_after(**time: float) -> list[int]:
        server.advance(**time)
        server.module("sessions").delete_expired()
        return [server.rows(model).count() for model in models]

    assert counts_after(minutes=19) == [4, 1, 3, 3]
    assert counts_after(minutes=2) == [1, 1, 1, 1]
    assert counts_after(hours=89 * 24) == [1, 1, 1, 1]
    assert not ann.grant()["guest"]
    assert counts_after(hours=24) == [0, 0, 1, 1]


def test_the_oldest_session_of_an_account_ends_at_the_session_limit(server: Server) -> None:
    server.monkeypatch.setattr(server.module("sessions"), "MAX_SESSIONS", 2)
    devices = [Browser("10.0.0.1", HTTP_USER_AGENT="x" * 9000) for _ in range(3)]
    for device in devices:
        device.sign_in("ann@a.test")
    assert [device.grant()["guest"] for device in devices] == [True, False, False]
    assert [len(row.user_agent) for row in server.rows("usersessions.UserSession")] == [200, 200]


@pytest.mark.parametrize(
    ("service", "path"),
    [
        ("the mail server", LOGIN),
        ("the provider", f"{GITHUB}callback/"),
        ("the node", "/accounts/delete"),
    ],
)
def test_a_slow_service_occupies_a_limited_number_of_threads(
    server: Server, service: str, path: str, caplog: pytest.LogCaptureFixture
) -> None:
    def is_refused(ip_address: str) -> bool:
        return bool(Browser(ip_address).post(path).status_code == 503)

    server.monkeypatch.setattr(limits, "QUEUE_SECONDS", 0)
    slots = server.module("guards").WAITING[service]
    with ExitStack() as waiting:
        for _ in range(4):
            assert waiting.enter_context(slots.hold("10.6.6.6"))
        assert is_refused("10.6.6.6")
        assert not is_refused("10.0.0.1")
        for _ in range(4):
            assert waiting.enter_context(slots.hold("10.7.7.7"))
        assert is_refused("10.0.0.1")
        assert Browser("10.6.6.6").grant()["guest"]
        assert Browser("10.6.6.6").get(LOGIN).status_code == 200
    assert not is_refused("10.6.6.6")
    assert f"{service}. This limit is fixed" in caplog.text


def served(server: Server, clients: list[str], earlier: list[str]) -> list[int]:
    """Queue a request of each client for one slot, and return their numbers in the order in which
    they get it. The ``earlier`` clients have had a turn, and the last of them holds the slot."""
    slots = limits.Slots(for_each=1, total=1, queue=limits.SlotQueue(config.MAX_QUEUED))
    has_arrived = threading.Semaphore(0)
    outcomes = []

    class Turn(threading.Event):
        def wait(self, timeout: float | None = None) -> bool:
            has_arrived.release()
            return super().wait()

    def send(number: int) -> None:
        with slots.hold(clients[number]) as has_slot:
            outcomes.append((number, has_slot))

    server.monkeypatch.setattr(limits, "threading", mock.Mock(Event=Turn))
    numbers = range(len(clients))
    threads = [threading.Thread(target=send, args=[number], daemon=True) for number in numbers]
    for client in earlier:
        with slots.hold(client):
            pass
    with slots.hold(earlier[-1]):
        for thread in threads:
            thread.start()
            has_arrived.acquire()
    for thread in threads:
        thread.join()
    return [number for number, has_slot in outcomes if has_slot]


def test_a_class_queues_in_order_and_a_newcomer_replaces_its_last_request(server: Server) -> None:
    assert served(server, ["class"] * 41 + ["newcomer"], ["class"]) == [41, *range(39)]


def test_a_newcomer_goes_before_the_guesses_of_30_addresses(server: Server) -> None:
    attackers = [f"10.6.6.{number}" for number in range(30)]
    assert served(server, [*attackers, *attackers, "10.0.0.1"], attackers)[0] == 60


def test_the_clients_of_a_48_share_their_turns_and_displace_nobody_else(server: Server) -> None:
    attackers = [f"2001:db8:0:{number}00::/64" for number in range(1, 50)]
    order = served(server, ["10.0.0.1"] * 3 + attackers, attackers[:1])
    assert order[:6:2] == [0, 1, 2]


def test_a_client_goes_before_the_guesses_of_its_neighbour_in_a_48(server: Server) -> None:
    attacker = ["2001:db8:0:1::/64"]
    assert served(server, [*attacker * 40, "2001:db8:0:2::/64"], attacker)[0] == 40


@pytest.mark.parametrize(
    ("address", "allowed"),
    [
        ("2001:db8::{}", 10),
        ("2001:db8:0:{}::1", 20),
        ("2001:db8:0:{}00::1", 40),
        ("2001:db8:{}::1", 99),
        ("::ffff:10.0.0.{}", 99),
    ],
)
def test_an_ipv6_network_gets_a_multiple_of_a_clients_limit(address: str, allowed: int) -> None:
    limit = limits.ClientRateLimit({60: 10}, refusal="", advice="")
    refusals = [limits.take(limit.keys_of(address.format(number))) for number in range(99)]
    assert refusals.count(None) == allowed


def test_a_48_gets_half_of_a_days_codes_at_once_and_leaves_the_rest(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    server.configure(sign_up=SignUpPolicy.parse("closed"))
    for number in range(999):
        request = mock.Mock(META={"REMOTE_ADDR": f"2001:db8:0:{number % 30}00::1"})
        server.module("guards").count_mail(request, f"{number}@a.test")
    assert Browser("2001:db8:0:aa00::1").ask("ann@a.test").status_code == 302
    assert Browser("2001:db8:0:bb00::1").ask("bob@a.test").status_code == 429
    assert "/48 network has asked for half" in caplog.text
    assert Browser("2001:db8:1::1").ask("bob@a.test").status_code == 302


def test_each_connection_of_a_node_has_a_thread() -> None:
    assert accounts_proxy.FORM_CONNECTIONS + accounts_proxy.TOKEN_CONNECTIONS == config.THREADS


def test_a_guess_blocks_only_its_own_session(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    ann = Browser("10.0.0.1")
    ann.ask("ann@a.test")
    code = last_code()
    stranger = Browser("10.6.6.6")
    stranger.ask("ann@a.test")
    statuses = []

    def during_the_guess(**_: object) -> bool:
        patch.stop()
        statuses.extend(stranger.post(path).status_code for path in (CODE, GITHUB))
        statuses.append(ann.enter(code).status_code)
        return False

    patch = mock.patch("allauth.account.forms.compare_user_code", during_the_guess)
    patch.start()
    assert "Incorrect code" in stranger.enter("WRONG").text
    assert statuses == [429, 429, 302]
    assert "one form at a time. This limit is fixed" in caplog.text


def test_sessions_are_listed_for_one_request_at_a_time(server: Server) -> None:
    server.monkeypatch.setattr(limits, "QUEUE_SECONDS", 0)
    ann = Browser("10.0.0.1")
    ann.sign_in("ann@a.test")
    with server.module("guards").WAITING["the listing of sessions"].hold("10.6.6.6"):
        assert ann.get("/accounts/sessions/").status_code == 503
    assert ann.get("/accounts/sessions/").status_code == 200


def test_user_deletions_are_rate_limited_per_client() -> None:
    def delete() -> Any:
        guest = Browser("10.6.6.6")
        return guest.post("/accounts/delete", {"user": guest.grant()["user"]})

    with mock.patch("requests.post") as call_of_node:
        responses = [delete() for _ in range(31)]
    assert call_of_node.call_count == 30
    assert responses[-1].json()["error"].endswith("Try again in 60 minutes.")


def test_a_rate_limit_remembers_a_bounded_number_of_keys(server: Server) -> None:
    server.monkeypatch.setattr(limits, "MAX_KEYS", 2)
    limit = limits.RateLimit({60: 1}, refusal="", advice="")
    assert [limits.take({limit: key}) for key in "abbca"] == [None, None, (limit, 60), None, None]
    closed = limits.RateLimit({60: 0}, refusal="", advice="")
    assert limits.take({closed: "a"}) == (closed, 60)


def test_a_rate_limit_forgets_what_has_expired() -> None:
    limit = limits.RateLimit({10: 5, 60: 5}, refusal="", advice="")
    limit.add("refunded", 0)
    limit.remove_last("refunded")
    for key, now in (("left", 0), ("busy", 0), ("recent", 1), ("busy", 1), ("busy", 60)):
        limit.add(key, now)
    remembered = {key: list(events) for key, events in limit._events.items()}
    assert remembered == {"recent": [1], "busy": [1, 60]}


def test_one_address_gets_2000_guests_who_can_then_renew_their_tokens(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(1999):
        server.module("guards").GUESTS.add("10.0.0.1", server.now)
    last = Browser("10.0.0.1")
    user = last.grant()["user"]
    assert "Too many guests" in Browser("10.0.0.1").grant()["error"]
    assert "raise ACCOUNTS_GUESTS_AN_HOUR. The refused client is 10.0.0.1" in caplog.text
    assert last.grant()["user"] == user


def test_each_rate_limit_names_its_setting_and_none_advises_blocking(server: Server) -> None:
    for limit in vars(server.module("guards")).values():
        if isinstance(limit, limits.RateLimit):
            has_setting = any(name in limit.advice for name in config.VARIABLES)
            assert has_setting != ("This limit is fixed." in limit.advice)
            assert "block" not in limit.advice


def test_each_kind_of_problem_is_logged_once_a_minute(server: Server) -> None:
    once = OnceAMinute()

    def logged(name: str, message: str) -> str | None:
        record = logging.makeLogRecord({"name": name, "msg": message})
        return record.getMessage() if once.filter(record) else None

    own = "nuntwist.accounts.guards"
    assert [logged(own, message) for message in "AABA"] == ["A", None, "B", None]
    assert [logged("django.security.DisallowedHost", host) for host in "xy"] == ["x", None]
    assert logged("django.request", "Service Unavailable") is None
    server.advance(minutes=1)
    assert logged(own, "A") == "A (2 more since the last such line.)"


def test_a_flood_of_one_client_does_not_reach_django(server: Server) -> None:
    django = mock.Mock(return_value=[b"served"])
    limited = server.module("guards").limit_requests(django)
    start_response = mock.Mock()

    def body(ip_address: str, path: str) -> bytes:
        return b"".join(limited({"REMOTE_ADDR": ip_address, "PATH_INFO": path}, start_response))

    for number in range(700):
        body(f"2001:db8::{number}", f"/accounts/{number}")
    assert django.call_count == 600
    status, headers = start_response.call_args.args
    assert status.startswith("429")
    assert ("Retry-After", "20") in headers
    assert body("10.0.0.1", LOGIN) == b"served"

    tokens = [body("2001:db8::1", "/accounts/token") for _ in range(3001)]
    assert tokens.count(b"served") == 3000
    assert "Too many requests" in json.loads(tokens[-1])["error"]
    server.advance(minutes=1)
    assert body("2001:db8::1", "/accounts/token") == b"served"


def test_a_sign_in_does_not_queue_behind_a_blocked_writer_for_ever(server: Server) -> None:
    database = server.module("database")
    server.monkeypatch.setattr(database, "WRITE_QUEUE_SECONDS", 0)
    with database.write_transaction():
        assert Browser("10.0.0.1").ask("ann@a.test").status_code == 503
    assert Browser("10.0.0.1").ask("ann@a.test").status_code == 302
