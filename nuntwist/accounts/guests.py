"""Manages the id of a guest (a user who has not signed in). At the first sign-in, it becomes the id
of the account.

The id is stored in a signed cookie that is separate from Django's session cookie. So a token
request never writes the session cookie, and cannot undo a sign-in that another tab has completed
meanwhile.

A server that has lost its data has another secret, and cannot verify that cookie. It makes the
browser a new guest, and moves the value to a second cookie, where it is found after the restore.
"""

import re
import secrets
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.auth.signals import user_logged_in, user_logged_out
from django.dispatch import receiver
from django.http import HttpRequest, HttpResponse

from nuntwist.accounts import database
from nuntwist.accounts.models import Identity

View = Callable[[HttpRequest], HttpResponse]
MAX_UNVERIFIED = 4
"""How many guest ids that other secrets have signed are kept in a browser."""
_SEPARATOR = "|"
_SIGNED_ID = re.compile(r"[A-Za-z0-9_:-]{1,200}")
_SIGNED_OUT = "nuntwist.signed_out"
_USER_CHANGED = "nuntwist.user_changed"


def new_id() -> str:
    """Return the id for a new user."""
    return secrets.token_hex(12)


def guest_of(request: HttpRequest, account_id: str | None = None) -> str | None:
    """Return the guest id from the browser's cookies; None if there is none, or if an account has
    already claimed that id.

    :param account_id: the id of the signed-in account, which is known to be claimed.
    """
    for signed in reversed(_signed_ids(request)):
        if guest := _verified(signed, settings.SESSION_COOKIE_AGE):
            is_claimed = guest == account_id or Identity.objects.filter(id=guest).exists()
            return None if is_claimed else guest
    return None


def remember_guest(request: HttpRequest, response: HttpResponse, guest: str) -> None:
    """Set the cookie that stores a guest's id, or extend its lifetime. Keep the ids in the request
    that another secret has signed."""
    attributes: dict[str, Any] = {
        "max_age": settings.SESSION_COOKIE_AGE,
        "secure": settings.SESSION_COOKIE_SECURE,
        "httponly": True,
        "samesite": "Lax",
    }
    response.set_signed_cookie(settings.GUEST_COOKIE_NAME, guest, **attributes)
    unverified = [signed for signed in _signed_ids(request) if not _verified(signed)]
    # Keep the oldest ones and the newest, because a server without its volume has a new secret
    # after each restart.
    del unverified[MAX_UNVERIFIED - 1 : -1]
    kept = _SEPARATOR.join(unverified)
    # An unchanged cookie is not renewed, so it expires if its secrets never come back.
    if kept != request.COOKIES.get(settings.UNVERIFIED_COOKIE_NAME, ""):
        response.set_cookie(settings.UNVERIFIED_COOKIE_NAME, kept, **attributes)


def _signed_ids(request: HttpRequest) -> list[str]:
    """Return the well-formed values of both cookies, from the oldest to the newest."""
    kept = request.COOKIES.get(settings.UNVERIFIED_COOKIE_NAME, "").split(_SEPARATOR)
    current = request.COOKIES.get(settings.GUEST_COOKIE_NAME, "")
    return [signed for signed in (*kept[:MAX_UNVERIFIED], current) if _SIGNED_ID.fullmatch(signed)]


def _verified(signed: str, max_age: int | None = None) -> str | None:
    """Return the id in a value of the guest cookie; None unless this server has signed it."""
    # Django's public interface verifies a cookie only as a part of a request.
    request = HttpRequest()
    request.COOKIES[settings.GUEST_COOKIE_NAME] = signed
    guest: str | None = request.get_signed_cookie(
        settings.GUEST_COOKIE_NAME, default=None, max_age=max_age
    )
    return guest


@receiver(user_logged_in)
def _take_id(request: HttpRequest, user: User, **_: object) -> None:
    # If two sign-ins race for the same guest id, the write lock serialises them, so the second
    # finds the id taken and gets a new one.
    with database.write_transaction():
        Identity.objects.get_or_create(user=user, defaults={"id": guest_of(request) or new_id()})


@receiver(user_logged_out)
def _note_sign_out(request: HttpRequest, **_: object) -> None:
    request.META[_SIGNED_OUT] = True


@receiver([user_logged_in, user_logged_out])
def _note_user_change(request: HttpRequest, **_: object) -> None:
    request.META[_USER_CHANGED] = True


def _mark_user_change(response: HttpResponse) -> None:
    """Replace the cookie from which a page learns, without the network, that its remembered user
    may be out of date. Scripts can read it, so its value is random and means nothing."""
    response.set_cookie(
        settings.CHANGE_COOKIE_NAME,
        secrets.token_hex(8),
        max_age=settings.SESSION_COOKIE_AGE,
        secure=settings.SESSION_COOKIE_SECURE,
        samesite="Lax",
    )


def cookie_middleware(view: View) -> View:
    """Mark each sign-in and sign-out in a cookie. After a sign-out, clear the browser's storage and
    the guest cookies. At any other time, prevent Django from deleting the session cookie."""

    def respond(request: HttpRequest) -> HttpResponse:
        response = view(request)
        if _USER_CHANGED in request.META:
            _mark_user_change(response)
        session = response.cookies.get(settings.SESSION_COOKIE_NAME)
        if _SIGNED_OUT in request.META:
            # The application's scripts do not run on the sign-out pages, so a header must clear
            # their storage.
            response["Clear-Site-Data"] = '"storage"'
            response.delete_cookie(settings.GUEST_COOKIE_NAME)
            response.delete_cookie(settings.UNVERIFIED_COOKIE_NAME)
        elif session is not None and not session.value:
            # Django deletes the cookie of an ended session. Prevent that, because the browser may
            # have received a newer cookie meanwhile.
            del response.cookies[settings.SESSION_COOKIE_NAME]
        return response

    return respond
