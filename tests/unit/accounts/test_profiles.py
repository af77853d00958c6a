"""The name and the picture from a provider, in tokens and in the token response."""

import jwt
import pytest

from tests.support.accounts_server import Browser, Server
from tests.support.accounts_server import server as server  # a fixture

URL = "https://pictures.test/u/1?v=4"


@pytest.mark.parametrize(
    ("reported", "name", "picture"),
    [
        ({"name": "Ann Ö", "picture": URL}, "Ann Ö", URL),
        ({"name": None, "login": "ann", "avatar_url": URL}, "ann", URL),
        ({"name": "\0" + "😀" * 255, "picture": URL + "a" * 900}, "😀" * 64, None),
        ({"name": ["Ann"], "picture": "javascript:alert(1)"}, None, None),
    ],
)
def test_valid_values_are_passed_on(
    server: Server, reported: object, name: str | None, picture: str | None
) -> None:
    ann = Browser("10.0.0.1")
    assert ann.sign_in("ann@a.test")["name"] is None
    user = server.rows("auth.User").get()
    server.rows("socialaccount.SocialAccount").create(user=user, extra_data=reported)
    grant = ann.grant()
    claims = jwt.decode(grant["token"], options={"verify_signature": False})
    assert grant["name"] == claims.get("name") == name
    assert grant["picture"] == claims.get("picture") == picture
    assert Browser("10.0.0.2").sign_in("ben@a.test")["name"] is None
