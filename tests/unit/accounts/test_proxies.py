"""The accounts server behind a proxy that changes the host, the scheme or the path."""

import pytest
from django.conf import settings

from tests.support.accounts_server import LOGIN, Browser, Server, last_code
from tests.support.accounts_server import server as server  # a fixture

pytestmark = pytest.mark.usefixtures("server")


def test_the_forms_work_without_their_trailing_slash() -> None:
    ann = Browser("10.0.0.1")
    ann.post("/accounts/login", {"email": "ann@a.test"})
    ann.post("/accounts/login/code", {"code": last_code()})
    assert ann.grant()["email"] == "ann@a.test"


def test_a_form_works_if_the_proxy_does_not_report_https() -> None:
    ann = Browser("10.0.0.1", enforce_csrf_checks=True)
    ann.scheme = "http"
    token = ann.get(LOGIN).cookies["csrftoken"].value
    assert ann.ask("ann@a.test", csrfmiddlewaretoken=token).status_code == 302


@pytest.mark.parametrize(
    ("headers", "status"), [({"Host": "127.0.0.1:3013"}, 400), ({"Origin": "https://b.test"}, 403)]
)
def test_a_refusal_names_our_settings(headers: dict[str, str], status: int) -> None:
    response = Browser("10.0.0.1", enforce_csrf_checks=True).post(LOGIN, headers=headers)
    assert response.status_code == status
    assert b"ACCOUNTS_ORIGIN" in response.content
    assert b"NUN_TRUSTED_PROXIES" in response.content


@pytest.mark.parametrize(
    ("host", "status"), [("192.168.1.5", 200), ("8.8.8.8", 400), ("10.0.0.1.evil.test", 400)]
)
def test_development_accepts_private_addresses(server: Server, host: str, status: int) -> None:
    server.monkeypatch.setattr(settings, "ALLOWED_HOSTS", ["*"])
    server.configure(origin="http://127.0.0.1:3013", host="127.0.0.1")
    phone = Browser("192.168.1.6", f"http://{host}:3013")
    assert phone.post("/accounts/token").status_code == status
