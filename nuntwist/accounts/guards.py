"""Limits what an unauthenticated client can make the server store, send or wait for.

Each client's limits are far below the limits for a mailbox and for all e-mail, so one client cannot
lock out other users. In development, the limits per client and per mailbox are off.
"""

from __future__ import annotations

import hashlib
import json
import logging
import math
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from typing import NoReturn
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from allauth.core.exceptions import ImmediateHttpResponse
from django.conf import settings
from django.http import HttpRequest, HttpResponse, HttpResponseNotAllowed, JsonResponse
from django.shortcuts import render

from nuntwist.accounts import limits
from nuntwist.accounts.config import MAX_QUEUED, THREADS, WORKING_THREADS
from nuntwist.accounts.guests import View
from nuntwist.accounts.limits import DAY, HOUR, RateLimit, Slots

MAX_PARAMETER_BYTES = 2000
JSON_PATHS = ("/accounts/token", "/accounts/delete")
_logger = logging.getLogger(__name__)
_mails_a_day = settings.CONFIG.mails_a_day

ALL_MAIL = RateLimit(
    {DAY: _mails_a_day},
    refusal="This site has sent too many codes today.",
    advice="The daily limit of mails is reached, so nobody gets a code. Raise"
    " ACCOUNTS_MAILS_A_DAY, or block the clients that abuse the form in the proxy.",
)
MAIL_OF_CLIENT = RateLimit(
    {HOUR: _mails_a_day // 20, DAY: _mails_a_day // 5},
    refusal="Too many codes were requested from your network.",
    advice="A client has asked for too many codes. If many people share its address, raise"
    " ACCOUNTS_MAILS_A_DAY.",
)
MAIL_TO_MAILBOX = RateLimit(
    {HOUR: 20, DAY: 40},
    refusal="Too many codes were sent to this address.",
    advice="Several clients have asked for too many codes for one mailbox. If this repeats, block"
    " them in the proxy.",
)
MAIL_OF_CLIENT_TO_MAILBOX = RateLimit(
    {HOUR: 5, DAY: 10},
    refusal="You have asked for too many codes for this address. Look in your spam folder.",
    advice="A client has asked for too many codes for one mailbox. If many clients do, check that"
    " the mail arrives.",
)
PASSWORD_FORMS = RateLimit(
    {HOUR: 600},
    refusal="Too many passwords have come from your network. You can still sign in with a code.",
    advice="A client has sent too many passwords. If this repeats, block it in the proxy.",
)
_TOO_MANY_GUESSES = "Too many wrong passwords were entered. You can still sign in with a code."
GUESSES_OF_CLIENT = RateLimit(
    {HOUR: 100, DAY: 400},
    refusal=_TOO_MANY_GUESSES,
    advice="A client has sent too many wrong passwords. If this repeats, block it in the proxy.",
)
GUESSES_AT_MAILBOX = RateLimit(
    {HOUR: 40, DAY: 100},
    refusal=_TOO_MANY_GUESSES,
    advice="Several clients have sent too many wrong passwords for one mailbox. If this repeats,"
    " block them in the proxy.",
)
GUESSES_OF_CLIENT_AT_MAILBOX = RateLimit(
    {HOUR: 10, DAY: 25},
    refusal=_TOO_MANY_GUESSES,
    advice="A client has sent too many wrong passwords for one mailbox. If this repeats, block it"
    " in the proxy.",
)
GUESTS = RateLimit(
    {HOUR: settings.CONFIG.guests_an_hour},
    refusal="Too many guests have come from your network. You can still sign in.",
    advice="A client has created too many guests. If many people share its address, raise"
    " ACCOUNTS_GUESTS_AN_HOUR.",
)
PROVIDER_SIGN_INS = RateLimit(
    {HOUR: 300},
    refusal="Too many sign-ins have come from your network. You can still sign in with a code.",
    advice="A client has begun too many sign-ins with a provider. If this repeats, block it in the"
    " proxy.",
)
DELETIONS = RateLimit(
    {HOUR: 30},
    refusal="Too many accounts were deleted from your network.",
    advice="A client has deleted too many users. If this repeats, block it in the proxy.",
)
REQUESTS = RateLimit(
    {20: 600},
    refusal="Too many requests have come from your network. Try again in a few seconds.",
    advice="A client sends too many requests. If this repeats, block it in the firewall.",
)

# One client, which may be a whole class, cannot fill the queue.
QUEUE = Slots(for_each=MAX_QUEUED * 4 // 5, total=MAX_QUEUED)
# Requests that wait for one external service may occupy at most a quarter of the working threads.
# With three services and the thread for passwords, seven always remain for token requests.
WAITING = {
    service: Slots(for_each=WORKING_THREADS // 8, total=WORKING_THREADS // 4, queue=QUEUE)
    for service in ("the mail server", "the provider", "the node")
}
# Passwords have their own queue, so that a flood of guesses takes no places from codes.
PASSWORD_QUEUE = Slots(for_each=MAX_QUEUED * 4 // 5, total=MAX_QUEUED)
# Passwords are hashed one at a time, so that they never take more than one core.
WAITING["the hashing of passwords"] = Slots(for_each=1, total=1, queue=PASSWORD_QUEUE)
_sessions_in_use = Slots(for_each=1, total=THREADS)


def refusal(request: HttpRequest, reason: str, status: int) -> HttpResponse:
    """Return an error response: JSON for a request from a script, and otherwise an HTML page."""
    if request.path in JSON_PATHS:
        return JsonResponse({"error": reason}, status=status)
    return render(request, "refused.html", {"reason": reason}, status=status)


def refuse(request: HttpRequest, reason: str, status: int = 403) -> NoReturn:
    """End a request from within its view, with a reason for the visitor."""
    raise ImmediateHttpResponse(refusal(request, reason, status))


def _client(request: HttpRequest) -> str:
    return limits.client_of(request.META["REMOTE_ADDR"])


def count(request: HttpRequest, limit: RateLimit) -> None:
    """Count a request against a rate limit for the client's IP address. If the limit is reached,
    end the request with status 429."""
    _take(request, {limit: _client(request)})


def count_mail(request: HttpRequest, email: str) -> None:
    """Count an e-mail that is about to be sent against the e-mail rate limits. If one is reached,
    end the request with status 429."""
    _take(request, {MAIL_OF_CLIENT: _client(request)} | _keys_of_sent_mail(request, email))


def uncount_mail(request: HttpRequest, email: str) -> None:
    """Undo ``count_mail`` for an e-mail that could not be sent, so that an outage of the mail
    server does not use up the recipient's limit. The attempt still counts against the client's own
    limit."""
    limits.give_back(_keys_of_sent_mail(request, email))


def _keys_of_sent_mail(request: HttpRequest, email: str) -> dict[RateLimit, str]:
    mailbox = limits.mailbox_of(email)
    return {
        ALL_MAIL: "",
        MAIL_TO_MAILBOX: mailbox,
        MAIL_OF_CLIENT_TO_MAILBOX: f"{_client(request)} {mailbox}",
    }


def count_guess(request: HttpRequest, email: str) -> None:
    """Count a password that is about to be checked, whether or not the address has an account. If
    a limit is reached, end the request with status 429."""
    _take(request, _keys_of_guess(request, email))


def uncount_guess(request: HttpRequest, email: str) -> None:
    """Undo ``count_guess`` for a password that was right."""
    limits.give_back(_keys_of_guess(request, email))


def _keys_of_guess(request: HttpRequest, email: str) -> dict[RateLimit, str]:
    # A digest keeps long addresses from filling the memory.
    mailbox = hashlib.blake2s(limits.mailbox_of(email).encode(), digest_size=12).hexdigest()
    return {
        GUESSES_OF_CLIENT: _client(request),
        GUESSES_AT_MAILBOX: mailbox,
        GUESSES_OF_CLIENT_AT_MAILBOX: f"{_client(request)} {mailbox}",
    }


def _take(request: HttpRequest, keys: Mapping[RateLimit, str]) -> None:
    reached = None if settings.CONFIG.is_development else limits.take(keys)
    if reached is None:
        return
    limit, seconds = reached
    _logger.warning(f"{limit.advice} The refused client is %s.", _client(request))
    response = refusal(request, f"{limit.refusal} Try again in {_duration(seconds)}.", 429)
    response["Retry-After"] = math.ceil(seconds)
    raise ImmediateHttpResponse(response)


def _duration(seconds: float) -> str:
    minutes = math.ceil(seconds / 60)
    if minutes > 90:
        return f"{math.ceil(minutes / 60)} hours"
    return "a minute" if minutes == 1 else f"{minutes} minutes"


def waits_for(service: str, *, only: str | None = None) -> Callable[[View], View]:
    """Return a decorator that makes requests take turns at an external service, or at hashing.

    :param service: a key of ``WAITING``.
    :param only: the only HTTP method for which the view calls the service; by default all methods.
    """

    def decorate(view: View) -> View:
        @wraps(view)
        def limited(request: HttpRequest) -> HttpResponse:
            if settings.CONFIG.is_development or only not in (None, request.method):
                return view(request)
            with WAITING[service].hold(_client(request)) as has_slot:
                if has_slot:
                    return view(request)
            _logger.warning(
                f"Too many requests wait for {service}. If this repeats, check that it responds"
                " quickly, or block abusive clients in the proxy. The refused client is %s.",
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
        client = limits.client_of(environ["REMOTE_ADDR"])
        is_json = environ["PATH_INFO"] in JSON_PATHS
        keys = {REQUESTS: f"{client} {is_json}"}
        reached = None if settings.CONFIG.is_development else limits.take(keys)
        if reached is None:
            return application(environ, start_response)
        limit, seconds = reached
        _logger.warning(f"{limit.advice} The refused client is %s.", client)
        body = json.dumps({"error": limit.refusal}) if is_json else limit.refusal
        headers = [
            ("Content-Type", "application/json" if is_json else "text/plain"),
            ("Retry-After", str(math.ceil(seconds))),
        ]
        start_response("429 Too Many Requests", headers)
        return [body.encode()]

    return respond


def request_middleware(view: View) -> View:
    """Refuse unsupported HTTP methods, long parameters, and concurrent changes to one session.

    The number of wrong sign-in codes is stored in the session. Concurrent guesses would overwrite
    each other's count, and so count as one.
    """

    def respond(request: HttpRequest) -> HttpResponse:
        # Django checks no CSRF token for OPTIONS, which django-allauth would treat as a POST.
        if request.method not in ("GET", "HEAD", "POST"):
            return HttpResponseNotAllowed(["GET", "HEAD", "POST"])
        values = [*request.GET.values(), *request.POST.values()]
        if any(len(str(value).encode(errors="replace")) > MAX_PARAMETER_BYTES for value in values):
            return refusal(request, f"A parameter has more than {MAX_PARAMETER_BYTES} bytes.", 400)
        session_key = request.COOKIES.get(settings.SESSION_COOKIE_NAME)
        may_write = request.method == "POST" or request.path.endswith("/callback/")
        if not session_key or not may_write or request.path in JSON_PATHS:
            return view(request)
        with _sessions_in_use.hold(session_key) as has_slot:
            if has_slot:
                return view(request)
        return refusal(request, "Your previous request is still running. Try again.", 429)

    return respond
