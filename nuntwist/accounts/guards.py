"""Limits what an unauthenticated client can make the server store, send or wait for.

Each client's limits are far below the limits for a mailbox and for all e-mail, so one client cannot
lock out other users. In development, the limits per client and per mailbox are off.

A refusal is logged with the setting of its limit. The server log never advises blocking a client,
because this server cannot tell an attacker from a crowd or from a proxy.
"""

import hashlib
import json
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from typing import Any, NoReturn, override
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from allauth.core.exceptions import ImmediateHttpResponse
from django.conf import settings
from django.contrib.sessions.exceptions import SessionInterrupted
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.exceptions import ObjectDoesNotExist
from django.db import DatabaseError, IntegrityError
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, JsonResponse, QueryDict
from django.shortcuts import render

from nuntwist.accounts import database, limits
from nuntwist.accounts.addresses import ascii_address
from nuntwist.accounts.config import MAX_QUEUED, THREADS, WORKING_THREADS
from nuntwist.accounts.guests import View
from nuntwist.accounts.limits import (
    CUSTOMER_PREFIX,
    DAY,
    HOUR,
    HOUSEHOLD_PREFIX,
    ClientRateLimit,
    RateLimit,
    SlotQueue,
    Slots,
)

MAX_PARAMETER_BYTES = 2000
MAX_FORM_BYTES = 8192
"""The limit for the query and the body together, before they are decoded."""
MAX_SCRIPT_FORM_BYTES = 1024
"""The same for ``JSON_PATHS``, which take at most a user id, but allow more requests."""
MIN_TOKENS_A_MINUTE = 3000
"""Enough for a hall of 1,400 guests at one IP address who all open a page and then reload it."""
JSON_PATHS = ("/accounts/token", "/accounts/delete")
ACCOUNT_CHANGED = "This account has just been changed or deleted. Sign in again."
_logger = logging.getLogger(__name__)
_mails_a_day = settings.CONFIG.mails_a_day

ALL_MAIL = RateLimit(
    {DAY: _mails_a_day},
    refusal="This site has sent too many codes today.",
    advice="The daily limit of mails is reached, so nobody gets a code. Raise"
    " ACCOUNTS_MAILS_A_DAY.",
)
MAIL_OF_CLIENT = RateLimit(
    {HOUR: _mails_a_day // 20, DAY: _mails_a_day // 5},
    refusal="Too many codes were requested from your network.",
    advice="A client has asked for too many codes. If many people share its address, raise"
    " ACCOUNTS_MAILS_A_DAY.",
)
# There is no hourly limit, because a whole campus may sign in at the start of a lecture.
MAIL_OF_NETWORK = RateLimit(
    {DAY: _mails_a_day // 2},
    refusal=MAIL_OF_CLIENT.refusal,
    advice="An IPv6 /48 network has asked for half of a day's codes. If many people share it, raise"
    " ACCOUNTS_MAILS_A_DAY.",
)
MAIL_TO_MAILBOX = RateLimit(
    {HOUR: 20, DAY: 40},
    refusal="Too many codes were sent to this address.",
    advice="Several clients have asked for too many codes for one mailbox. This limit is fixed.",
)
MAIL_OF_CLIENT_TO_MAILBOX = RateLimit(
    {HOUR: 5, DAY: 10},
    refusal="You have asked for too many codes for this address. Look in your spam folder.",
    advice="A client has asked for too many codes for one mailbox. This limit is fixed. If many"
    " clients reach it, check that the mail arrives.",
)
PASSWORD_FORMS = ClientRateLimit(
    {HOUR: 600},
    refusal="Too many passwords have come from your network. You can still sign in with a code.",
    advice="A client has sent too many passwords. This limit is fixed.",
)
_TOO_MANY_GUESSES = "Too many wrong passwords were entered. You can still sign in with a code."
GUESSES_OF_CLIENT = ClientRateLimit(
    {HOUR: 100, DAY: 400},
    refusal=_TOO_MANY_GUESSES,
    advice="A client has sent too many wrong passwords. This limit is fixed.",
)
GUESSES_AT_ACCOUNT = RateLimit(
    {HOUR: 40, DAY: 100},
    refusal=_TOO_MANY_GUESSES,
    advice="Several clients have sent too many wrong passwords for one account. This limit is"
    " fixed.",
)
GUESSES_OF_CLIENT_AT_ACCOUNT = RateLimit(
    {HOUR: 10, DAY: 25},
    refusal=_TOO_MANY_GUESSES,
    advice="A client has sent too many wrong passwords for one account. This limit is fixed.",
)
GUESTS = ClientRateLimit(
    {HOUR: settings.CONFIG.guests_an_hour},
    refusal="Too many guests have come from your network. You can still sign in.",
    advice="A client has created too many guests. If many people share its address, raise"
    " ACCOUNTS_GUESTS_AN_HOUR.",
)
PROVIDER_SIGN_INS = ClientRateLimit(
    {HOUR: 300},
    refusal="Too many sign-ins have come from your network. You can still sign in with a code.",
    advice="A client has begun too many sign-ins with a provider. This limit is fixed.",
)
# Each connection sends a notice. It does not count as a code, because an intruder could otherwise
# suppress the notice, and a flood of codes would stop sign-ups with providers.
CONNECTIONS_OF_MAILBOX = RateLimit(
    {DAY: 10},
    refusal="Too many providers were connected to this address. You can still sign in with a code.",
    advice="Too many providers were connected for one mailbox. This limit is fixed.",
)
DELETIONS = ClientRateLimit(
    {HOUR: 30},
    refusal="Too many accounts were deleted from your network.",
    advice="A client has deleted too many users. This limit is fixed.",
)
FORM_REQUESTS = ClientRateLimit(
    {20: 600},
    refusal="Too many requests have come from your network. Try again in a few seconds.",
    advice="A client sends too many requests for forms. This limit is fixed.",
)
# Guests who have arrived in the same minute also renew their tokens in the same minute.
_tokens_a_minute = max(MIN_TOKENS_A_MINUTE, settings.CONFIG.guests_an_hour)
TOKEN_REQUESTS = ClientRateLimit(
    {60: _tokens_a_minute},
    refusal="Too many requests have come from your network. Try again in a minute.",
    advice="A client has asked for too many tokens in a minute. If many people share its address,"
    f" raise ACCOUNTS_GUESTS_AN_HOUR above {_tokens_a_minute}.",
)

QUEUE = SlotQueue(MAX_QUEUED)
# Requests that wait for one external service may occupy at most a quarter of the working threads.
# With three services and the thread for passwords, seven always remain for token requests.
WAITING = {
    service: Slots(for_each=WORKING_THREADS // 8, total=WORKING_THREADS // 4, queue=QUEUE)
    for service in ("the mail server", "the provider", "the node")
}
# Passwords have their own queue, so that a flood of guesses takes no places from codes.
PASSWORD_QUEUE = SlotQueue(MAX_QUEUED)
# Passwords are hashed one at a time, so that they never take more than one core.
WAITING["the hashing of passwords"] = Slots(for_each=1, total=1, queue=PASSWORD_QUEUE)
# django-allauth makes three queries for each session, so a long list is as costly as a hash.
WAITING["the listing of sessions"] = Slots(for_each=1, total=1, queue=PASSWORD_QUEUE)
_sessions_in_use = Slots(for_each=1, total=THREADS)


def refusal(
    request: HttpRequest, reason: str, status: int, is_outage: bool = False
) -> HttpResponse:
    """Return an error response: JSON for a request from a script, and otherwise an HTML page.

    :param is_outage: whether the database is down, so that the page must not ask for the user.
    """
    if request.path in JSON_PATHS:
        return JsonResponse({"error": reason}, status=status)
    return render(
        request, "refused.html", {"reason": reason, "is_outage": is_outage}, status=status
    )


def refuse(request: HttpRequest, reason: str, status: int = 403) -> NoReturn:
    """End a request from within its view, with a reason for the visitor."""
    raise ImmediateHttpResponse(refusal(request, reason, status))


def _client(request: HttpRequest, prefix: int = 64) -> str:
    return limits.client_of(request.META["REMOTE_ADDR"], prefix)


def count(request: HttpRequest, limit: ClientRateLimit) -> None:
    """Count a request against a rate limit for the client's IP address. If the limit is reached,
    end the request with status 429."""
    _take(request, limit.keys_of(request.META["REMOTE_ADDR"]))


def count_connection(request: HttpRequest, email: str) -> None:
    """Count a provider that is being connected to an address. If the limit is reached, end the
    request with status 429."""
    _take(request, {CONNECTIONS_OF_MAILBOX: limits.mailbox_of(email)})


def count_mail(request: HttpRequest, email: str) -> None:
    """Count an e-mail that is about to be sent against the e-mail rate limits. If one is reached,
    end the request with status 429."""
    client = _client(request, HOUSEHOLD_PREFIX)
    _take(request, {MAIL_OF_CLIENT: client} | _keys_of_sent_mail(request, email))


def uncount_mail(request: HttpRequest, email: str) -> None:
    """Undo ``count_mail`` for an e-mail that could not be sent, so that an outage of the mail
    server does not use up the recipient's limit. The attempt still counts against the client's own
    limit."""
    limits.give_back(_keys_of_sent_mail(request, email))


def _keys_of_sent_mail(request: HttpRequest, email: str) -> dict[RateLimit, str]:
    mailbox = limits.mailbox_of(email)
    return {
        ALL_MAIL: "",
        MAIL_OF_NETWORK: _client(request, CUSTOMER_PREFIX),
        MAIL_TO_MAILBOX: mailbox,
        MAIL_OF_CLIENT_TO_MAILBOX: f"{_client(request, CUSTOMER_PREFIX)} {mailbox}",
    }


@contextmanager
def counted_guess(request: HttpRequest, email: str, hashes: Iterable[str]) -> Iterator[None]:
    """Count a password that a ``with`` block refuses by raising, whether or not the address has an
    account. If a limit is reached, end the request with status 429 before the block.

    :param hashes: the stored password of the address, if it has one. The guesses count against
        that password, so a new one is not blocked, even if another process has set it.
    """
    # The variants of a mailbox must not share a count, because that would reveal which of them has
    # a password. A digest keeps long addresses from filling the memory.
    subject = " ".join([ascii_address(email), *hashes])
    account = hashlib.blake2s(subject.encode(), digest_size=12).hexdigest()
    keys = {
        **GUESSES_OF_CLIENT.keys_of(request.META["REMOTE_ADDR"]),
        GUESSES_AT_ACCOUNT: account,
        GUESSES_OF_CLIENT_AT_ACCOUNT: f"{_client(request, CUSTOMER_PREFIX)} {account}",
    }
    _take(request, keys)
    yield
    limits.give_back(keys)


def _take(request: HttpRequest, keys: Mapping[RateLimit, str]) -> None:
    reached = None if settings.CONFIG.is_development else limits.take(keys)
    if reached is None:
        return
    limit, seconds = reached
    _log_refusal(limit.advice, _client(request))
    response = refusal(request, f"{limit.refusal} Try again in {_duration(seconds)}.", 429)
    response["Retry-After"] = math.ceil(seconds)
    raise ImmediateHttpResponse(response)


def _log_refusal(advice: str, client: str) -> None:
    # The advice is part of the format, because ``OnceAMinute`` throttles each format separately.
    _logger.warning(f"{advice} The refused client is %s.", client)


def _duration(seconds: float) -> str:
    minutes = math.ceil(seconds / 60)
    if minutes > 90:
        return f"{math.ceil(minutes / 60)} hours"
    return "a minute" if minutes == 1 else f"{minutes} minutes"


def waits_for(service: str, *, only: str | None = None) -> Callable[[View], View]:
    """Return a decorator for requests that take turns at an external service, or at slow work.

    :param service: a key of ``WAITING``.
    :param only: the only HTTP method for which the view calls the service; by default all methods.
    """

    def decorate(view: View) -> View:
        @wraps(view)
        def limited(request: HttpRequest) -> HttpResponse:
            if settings.CONFIG.is_development or only not in (None, request.method):
                return view(request)
            database.release_connection()
            with WAITING[service].hold(_client(request)) as has_slot:
                if has_slot:
                    return view(request)
            _log_refusal(
                f"Too many requests wait for {service}. This limit is fixed. If this repeats, check"
                f" whether {service} is slow.",
                _client(request),
            )
            return refusal(request, "The server is busy. Try again in a few seconds.", 503)

        return limited

    return decorate


def limit_requests(application: WSGIApplication) -> WSGIApplication:
    """Apply the request rate limit in front of Django, where refusing a request is much cheaper.

    Requests from scripts are counted separately from those for forms, so that a flood of form
    requests does not keep open pages from refreshing their tokens.
    """

    def respond(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        ip_address = environ["REMOTE_ADDR"]
        is_json = environ["PATH_INFO"] in JSON_PATHS
        keys = (TOKEN_REQUESTS if is_json else FORM_REQUESTS).keys_of(ip_address)
        reached = None if settings.CONFIG.is_development else limits.take(keys)
        if reached is None:
            return application(environ, start_response)
        limit, seconds = reached
        _log_refusal(limit.advice, keys[limit])
        body = json.dumps({"error": limit.refusal}) if is_json else limit.refusal
        headers = [
            ("Content-Type", "application/json" if is_json else "text/plain"),
            ("Retry-After", str(math.ceil(seconds))),
        ]
        start_response("429 Too Many Requests", headers)
        return [body.encode()]

    return respond


def request_middleware(view: View) -> View:
    """Refuse unsupported methods, multipart or long forms, and concurrent changes to one session.

    The number of wrong sign-in codes is stored in the session. Concurrent guesses would overwrite
    each other's count, and so count as one.
    """

    def respond(request: HttpRequest) -> HttpResponse:
        # Django checks no CSRF token for OPTIONS, which django-allauth would treat as a POST.
        if request.method not in ("GET", "HEAD", "POST"):
            return HttpResponseNotAllowed(["GET", "HEAD", "POST"])
        if request.content_type == "multipart/form-data":
            reason = "Send the form as application/x-www-form-urlencoded."
            return _form_refusal(request, reason, 415)
        if excess := _exceeded_size(request):
            _log_refusal(f"{excess} This limit is fixed.", _client(request))
            return _form_refusal(request, excess, 400)
        session_key = request.COOKIES.get(settings.SESSION_COOKIE_NAME)
        may_write = request.method == "POST" or request.path.endswith("/callback/")
        if not session_key or not may_write or request.path in JSON_PATHS:
            return view(request)
        try:
            with _hold_session(session_key) as is_held:
                if is_held:
                    return view(request)
        except database.UNAVAILABLE as error:
            return _outage(request, error)
        _log_refusal(
            "A browser may send one form at a time. This limit is fixed.", _client(request)
        )
        return refusal(request, "Your previous request is still running. Try again.", 429)

    return respond


def _form_refusal(request: HttpRequest, reason: str, status: int) -> HttpResponse:
    # The error page looks for the parameter "next", which would parse the form after all.
    request.GET = QueryDict()
    request.POST = QueryDict()
    return refusal(request, reason, status)


def _exceeded_size(request: HttpRequest) -> str | None:
    """Return why the parameters of a request are too long; None if they are not."""
    max_bytes = MAX_SCRIPT_FORM_BYTES if request.path in JSON_PATHS else MAX_FORM_BYTES
    if len(request.META["QUERY_STRING"]) + len(request.body) > max_bytes:
        return f"The query and the body have more than {max_bytes} bytes."
    values = [*request.GET.values(), *request.POST.values()]
    if any(len(str(value).encode(errors="replace")) > MAX_PARAMETER_BYTES for value in values):
        return f"A parameter has more than {MAX_PARAMETER_BYTES} bytes."
    return None


@contextmanager
def _hold_session(session_key: str) -> Iterator[bool]:
    """Reserve a session for one request. Yield False if a request in any server has it."""
    with _sessions_in_use.hold(session_key) as has_slot:
        if not has_slot:
            yield False
            return
        with database.session_lock(session_key) as is_locked:
            yield is_locked


class SessionOutageMiddleware(SessionMiddleware):
    """Django's session middleware, which responds with 503 while the database is unavailable.
    Browsers keep their cookies. A request whose account is deleted meanwhile gets 409."""

    def process_exception(self, request: HttpRequest, error: Exception) -> HttpResponse | None:
        """Return the response for an exception of a view; None if it has another cause."""
        # Django replaces the error of the database when it fails to update a session.
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, database.UNAVAILABLE):
            cause = cause.__context__
        if cause is not None:
            return _outage(request, cause)
        if not _is_about_deleted_row(error):
            return None
        _logger.warning("A request has lost a race for an account (%s).", type(error).__name__)
        return refusal(request, ACCOUNT_CHANGED, 409)

    @override
    def process_response(self, request: HttpRequest, response: Any) -> Any:
        """Save the session, which may be the first write of the request."""
        try:
            return super().process_response(request, response)
        except (SessionInterrupted, *database.UNAVAILABLE) as error:
            outage = self.process_exception(request, error)
            if outage is None:
                raise
            return outage


def _is_about_deleted_row(error: Exception) -> bool:
    """Whether an error is what Django raises for a row that another process has deleted."""
    # For an update that finds no row, Django raises the base class itself.
    is_failed_update = type(error) is DatabaseError
    return is_failed_update or isinstance(error, IntegrityError | ObjectDoesNotExist)


def _outage(request: HttpRequest, error: Exception) -> HttpResponse:
    _logger.error(
        "%s Nobody can sign in or get a token until it is back.", database.describe(error)
    )
    reason = "Accounts are unavailable. Try again in a few seconds."
    response = refusal(request, reason, 503, is_outage=True)
    response["Retry-After"] = 2
    return response
