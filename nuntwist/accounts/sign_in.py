"""Sign-in with GitHub and Google: its routes, and which of their users get an account."""

from __future__ import annotations

import logging
from importlib import import_module

from allauth.socialaccount.adapter import DefaultSocialAccountAdapter
from allauth.socialaccount.models import SocialLogin
from django.conf import settings
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern, path

from nuntwist.accounts import codes, database, guards

_PARAMETERS = {"next", "csrfmiddlewaretoken"}
_logger = logging.getLogger(__name__)


def routes_of(provider: str) -> list[URLPattern]:
    """Return the routes that begin and complete a sign-in with ``github`` or ``google``."""
    views = import_module(f"allauth.socialaccount.providers.{provider}.views")

    def begin(request: HttpRequest) -> HttpResponse:
        # Refuse all other parameters, because django-allauth would act on some: it stores
        # "process", which can link accounts, and passes "scope" and "auth_params" to the provider.
        if unknown := {*request.GET, *request.POST} - _PARAMETERS:
            guards.refuse(request, f"The parameter {min(unknown)[:40]} is not supported.", 400)
        if request.method == "POST":
            guards.count(request, guards.PROVIDER_SIGN_INS)
        response: HttpResponse = views.oauth2_login(request)
        return response

    complete = guards.waits_for("the provider")(views.oauth2_callback)
    return [
        path(f"{provider}/login/", begin, name=f"{provider}_login"),
        path(f"{provider}/login/callback/", complete, name=f"{provider}_callback"),
    ]


class ProviderAdapter(DefaultSocialAccountAdapter):
    """The django-allauth adapter for sign-in with GitHub or Google. It accepts a new user only with
    a primary e-mail address that the provider has verified."""

    def pre_social_login(self, request: HttpRequest, sociallogin: SocialLogin) -> None:
        """Refuse a new user who may not sign up, or whose sign-in could give access to another
        person's account."""
        if sociallogin.state.get("process", "login") != "login":
            guards.refuse(request, "Accounts cannot be joined.")
        if sociallogin.is_existing:
            return
        addresses = sociallogin.email_addresses
        address = next((item for item in addresses if item.primary and item.verified), None)
        if address is None:
            reason = "Verify your primary address at the provider first, or sign in with a code."
            guards.refuse(request, reason)
        same_address = User.objects.filter(email=address.email.lower())
        # Anybody can create an unconfirmed user by requesting a code for this address. Delete that
        # user, so that it does not lock out the address's owner.
        with database.write_transaction():
            same_address.filter(identity=None).delete()
        if same_address.exists():
            guards.refuse(request, "This address has an account already. Sign in with a code.")
        if not codes.may_sign_up(address.email.lower()):
            reason = (
                f"{settings.CONFIG.sign_up.restriction} Your primary address at the provider is"
                f" {address.email}. To use another address, sign in with a code."
            )
            guards.refuse(request, reason)
        sociallogin.email_addresses = [address]
        sociallogin.user.email = address.email.lower()

    def get_requests_session(self) -> object:
        """Return the HTTP client for a request to the provider, which may respond slowly."""
        database.release_connection()
        return super().get_requests_session()

    def on_authentication_error(
        self, request: HttpRequest, provider: object, exception: object = None, **_: object
    ) -> None:
        """Log a failed request to the OAuth provider. Only the exception's type is logged, because
        its message may contain a token."""
        if exception is not None:
            _logger.warning(
                "A sign-in with a provider has failed with %s. If all do, check the id and the"
                " secret of your OAuth client.",
                type(exception).__name__,
            )
