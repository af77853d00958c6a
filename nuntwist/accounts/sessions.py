"""Django's session engine for this server, and the cleanup of expired sessions and unconfirmed
users. The module ``current_account`` checks whether a session may get a token."""

from datetime import timedelta
from typing import Any, override

from allauth.usersessions.models import UserSession
from django.conf import settings
from django.contrib.auth import SESSION_KEY
from django.contrib.auth.models import User
from django.contrib.auth.signals import user_logged_in
from django.contrib.sessions.backends import db
from django.contrib.sessions.models import Session
from django.db import connection
from django.dispatch import receiver
from django.http import HttpRequest
from django.utils import timezone

from nuntwist.accounts import database

SIGN_IN_SECONDS: int = settings.ACCOUNT_LOGIN_BY_CODE_TIMEOUT + 5 * 60
"""How long the session and the unconfirmed user of an unfinished sign-in are kept, in seconds."""
MAX_SESSIONS = 50
"""The maximum number of sessions of an account. A further sign-in ends the oldest session."""
BATCH_ROWS = 200
"""The maximum number of rows that one cleanup transaction deletes. Small transactions let sign-ins
acquire the write lock in between."""
_VALID_SESSION = (
    "SELECT session_data FROM django_session WHERE session_key = %s AND expire_date > %s"
)


class SessionStore(db.SessionStore):
    """A session store in which sessions without a signed-in user expire quickly.

    Do not rename this class: Django signs the stored sessions with its name.
    """

    def __init__(self, session_key: str | None = None) -> None:
        # A cookie can hold any character, and PostgreSQL refuses a query with NUL in it.
        super().__init__(session_key if session_key and session_key.isalnum() else None)

    @override
    def load(self) -> dict[str, Any]:
        """Read the session without the ORM, which would take a fifth of the time for a token."""
        now = connection.ops.adapt_datetimefield_value(timezone.now())
        with connection.cursor() as cursor:
            cursor.execute(_VALID_SESSION, [self.session_key, now])
            row = cursor.fetchone()
        # Django's own method also discards the key of a session that has ended.
        return super().load() if row is None else self.decode(row[0])

    @override
    def get_session_cookie_age(self) -> int:
        """Return the lifetime of the session's cookie and database row, in seconds."""
        return settings.SESSION_COOKIE_AGE if SESSION_KEY in self else SIGN_IN_SECONDS


@receiver(user_logged_in)
def _end_oldest_sessions(user: User, **_: object) -> None:
    sessions = UserSession.objects.purge_and_list(user)
    sessions.sort(key=lambda session: session.pk, reverse=True)
    # Keep one session fewer than the maximum, because the new session is not in the list yet.
    for session in sessions[MAX_SESSIONS - 1 :]:
        session.end()


@receiver(user_logged_in)
def _save_before_listing(request: HttpRequest, **_: object) -> None:
    # django-allauth drops a session from the account's list if its stored data has no user. Django
    # stores the user only with the response, so a concurrent request could hide the session.
    request.session.save()


def delete_expired() -> None:
    """Delete the expired sessions, and the users whose code was never entered."""
    now = timezone.now()
    expired = Session.objects.filter(expire_date__lt=now)
    while keys := list(expired.values_list("pk", flat=True)[:BATCH_ROWS]):
        with database.write_transaction():
            Session.objects.filter(pk__in=keys).delete()
            UserSession.objects.filter(session_key__in=keys).delete()
    asked_before = now - timedelta(seconds=SIGN_IN_SECONDS)
    abandoned = User.objects.filter(identity=None, date_joined__lt=asked_before)
    while keys := list(abandoned.values_list("pk", flat=True)[:BATCH_ROWS]):
        with database.write_transaction():
            abandoned.filter(pk__in=keys).delete()
