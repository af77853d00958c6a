"""Finds the signed-in account of a request for a token.

It makes the checks of Django's ``get_user``, and caches nothing. One query loads the session, and a
second the account. Both are in SQL, because the ORM takes longer to build a query than the database
takes to run it.
"""

import json
from typing import NamedTuple

from django.conf import settings
from django.contrib.auth import BACKEND_SESSION_KEY, HASH_SESSION_KEY, SESSION_KEY
from django.contrib.auth.models import User
from django.db import connection
from django.http import HttpRequest
from django.utils.crypto import constant_time_compare

from nuntwist.accounts.profiles import profile_of

_ACTIVE_ACCOUNT = """
SELECT identity.id, auth_user.email, auth_user.password, CAST(provider.extra_data AS text)
FROM auth_user
JOIN accounts_identity AS identity ON identity.user_id = auth_user.id
LEFT JOIN socialaccount_socialaccount AS provider ON provider.user_id = auth_user.id
WHERE auth_user.id = %s AND auth_user.is_active
ORDER BY provider.id LIMIT 1
"""


class SignedInAccount(NamedTuple):
    """What a token says about an account.

    :ivar id: the user id, without its prefix.
    :ivar profile: the name and the picture from a provider.
    """

    id: str
    email: str
    profile: dict[str, str]


def user_claims(subject: str, account: SignedInAccount | None) -> dict[str, object]:
    """Return the claims that describe a user, who is a guest if ``account`` is None."""
    if account is None:
        return {"sub": subject, "guest": True}
    address = {"email": account.email} if account.email else {}
    return {"sub": subject, "guest": False, **account.profile, **address}


def account_of(request: HttpRequest) -> SignedInAccount | None:
    """Return the account of a request; None if its session has ended, the user is deleted or
    inactive, or the password has changed since the sign-in."""
    session = request.session
    if session.get(BACKEND_SESSION_KEY) not in settings.AUTHENTICATION_BACKENDS:
        return None
    with connection.cursor() as cursor:
        cursor.execute(_ACTIVE_ACCOUNT, [session.get(SESSION_KEY)])
        row = cursor.fetchone()
    if row is None:
        return None
    account_id, email, password, reported = row
    current_hash = User(password=password).get_session_auth_hash()
    if not constant_time_compare(session.get(HASH_SESSION_KEY, ""), current_hash):
        session.flush()
        return None
    return SignedInAccount(account_id, email.lower(), profile_of(json.loads(reported or "{}")))
