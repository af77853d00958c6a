"""Checks the host of a request, and restores its path, since a reverse proxy may change both."""

import logging

from django.conf import settings
from django.core.exceptions import DisallowedHost
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.http.request import split_domain_port
from django.urls import is_valid_path

from nuntwist.accounts.config import LOOPBACK_NAMES
from nuntwist.accounts.guards import JSON_PATHS
from nuntwist.accounts.guests import View
from nuntwist.base.addresses import ip_address

PROXY_ADVICE = (
    "Set ACCOUNTS_ORIGIN to the origin of your pages. A proxy must pass Host, or else set"
    " X-Forwarded-Host and be in NUN_TRUSTED_PROXIES."
)
_logger = logging.getLogger(__name__)


def proxy_middleware(view: View) -> View:
    """Refuse a foreign host with advice, and accept a path that has lost its trailing slash."""

    def respond(request: HttpRequest) -> HttpResponse:
        if _needs_host(request) and not _has_own_host(request):
            return _host_refusal(request)
        # A redirect would never end, because Next.js redirects to the path without the slash.
        if not is_valid_path(request.path_info) and is_valid_path(f"{request.path_info}/"):
            request.path_info += "/"
            request.path += "/"
        return view(request)

    return respond


def _needs_host(request: HttpRequest) -> bool:
    if request.path in JSON_PATHS:
        return bool(request.headers.get("Origin") != settings.CONFIG.origin)
    # The node fetches the keys from the server's own address.
    return bool(request.path != "/accounts/keys")


def _has_own_host(request: HttpRequest) -> bool:
    try:
        name, _port = split_domain_port(request.get_host())
    except DisallowedHost:
        return False
    if not settings.CONFIG.is_development or name in LOOPBACK_NAMES:
        return True
    # Another web site can make its name resolve to this machine, but it cannot take an IP address.
    address = ip_address(name.strip("[]"))
    return address is not None and not address.is_global


def _host_refusal(request: HttpRequest) -> HttpResponse:
    host = request.headers.get("Host", "")[:100]
    _logger.warning(f"A request for the host %r was refused. {PROXY_ADVICE}", host)
    reason = f"Accounts are served for {settings.CONFIG.origin}, not for this host. {PROXY_ADVICE}"
    if request.path in JSON_PATHS:
        return JsonResponse({"error": reason}, status=400)
    return HttpResponse(reason, content_type="text/plain", status=400)


def csrf_failure(request: HttpRequest, reason: str = "") -> HttpResponse:
    """Respond to a form that has failed Django's CSRF check, without advice about ``DEBUG``."""
    advice = "Allow cookies for this site, load the form again, and send it once more."
    if reason.startswith(("Origin", "Referer")):
        advice = f"Only pages of {settings.CONFIG.origin} may send it. {PROXY_ADVICE}"
    return HttpResponse(f"The form was refused. {advice}", content_type="text/plain", status=403)
