"""Sign-in with GitHub and Google: its routes, and which of their users get an account.

A provider may have verified an address long ago, for its previous owner. So its word alone never
opens an existing account: the user first enters a code, and then *connects* the provider.

A connection outlasts sessions and passwords, and whoever had the mailbox briefly can make one. So
the owner gets a mail about each, sees them beside the sessions, and can disconnect them.
"""

import logging
from datetime import datetime
from importlib import import_module
from typing import NamedTuple

from allauth.account.utils import get_next_redirect_url
from allauth.core.exceptions import ImmediateHttpResponse
from allauth.socialaccount.adapter import DefaultSocialAccountAdapter, get_adapter
from allauth.socialaccount.models import SocialAccount, SocialLogin
from allauth.socialaccount.providers.base import AuthProcess, Provider
from allauth.usersessions.models import UserSession
from allauth.usersessions.views import ListUserSessionsView
from django.conf import settings
from django.contrib.auth import get_user
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import User
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.shortcuts import render
from django.urls import URLPattern, path, reverse
from django.views.decorators.cache import never_cache

from nuntwist.accounts import codes, database, guards
from nuntwist.accounts.addresses import ascii_address, normalized
from nuntwist.accounts.profiles import provider_label

_PARAMETERS = {"next", "csrfmiddlewaretoken"}
_logger = logging.getLogger(__name__)


def routes_of(provider: str) -> list[URLPattern]:
    """Return the routes that sign in with ``github`` or ``google``, and that connect it."""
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
        path(f"{provider}/connect/", _connect, {"name": provider}, name=f"{provider}_connect"),
    ]


@never_cache
def _connect(request: HttpRequest, name: str) -> HttpResponse:
    """Ask for a code, offer to connect a provider, or redirect to it after a POST."""
    provider = get_adapter().get_provider(request, name)
    next_page = get_next_redirect_url(request)
    if not codes.has_recent_code(request):
        return _code_page(request, provider, next_page)
    if request.method != "POST":
        return _connect_page(request, provider, next_page)
    guards.count(request, guards.PROVIDER_SIGN_INS)
    # Without this prompt, the provider would pick the same wrong account at every attempt.
    parameters = provider.get_auth_params() | {"prompt": "select_account"}
    # The OAuth state is stored in the session, which Django empties when its user changes.
    response: HttpResponse = provider.redirect(
        request, AuthProcess.CONNECT, next_page, auth_params=parameters
    )
    return response


def _finish_connecting(request: HttpRequest, sociallogin: SocialLogin) -> HttpResponse:
    """Connect the provider's user to the signed-in account, or show why that is refused."""
    provider = sociallogin.provider
    account = sociallogin.account
    next_page = sociallogin.get_redirect_url(request)
    with database.write_transaction():
        # Load the user under the lock, because the account may have changed during the callback.
        user = get_user(request)
        if not isinstance(user, User):
            guards.refuse(request, f"Your session has ended, so {provider.name} is not connected.")
        stored = SocialAccount.objects.filter(provider=account.provider, uid=account.uid).first()
        reason = _reason_against(user, sociallogin, stored)
        is_new = reason is None and stored is None
        if is_new:
            guards.count_connection(request, user.email)
            # ``SocialLogin.connect`` would also save the user, and so could undo a new password.
            SocialAccount.objects.create(
                user=user, provider=account.provider, uid=account.uid, extra_data=account.extra_data
            )
    if reason:
        return _connect_page(request, provider, next_page, reason)
    if is_new:
        _announce(user, account)
    return HttpResponseRedirect(next_page or "/")


def _reason_against(
    user: User, sociallogin: SocialLogin, stored: SocialAccount | None
) -> str | None:
    """Return why a provider's user cannot be connected; ``stored`` is its present connection."""
    name = sociallogin.provider.name
    if ascii_address(user.email) not in map(ascii_address, _verified_addresses(sociallogin)):
        return (
            f"That {name} account does not have {user.email} as a verified address. Verify the"
            " address there, or choose another account."
        )
    if stored is not None and stored.user_id != user.pk:
        return f"That {name} account is connected to another account here. Choose a different one."
    return None


def _announce(user: User, account: SocialAccount) -> None:
    label = provider_label(account.provider, account.uid, account.extra_data)
    codes.AccountAdapter().announce_provider(user.email, label)


def _verified_addresses(sociallogin: SocialLogin) -> list[str]:
    """Return the addresses that the provider has verified, with the primary one first."""
    return [address.email.lower() for address in sociallogin.email_addresses if address.verified]


def _code_page(
    request: HttpRequest, provider: Provider, next_page: str | None, taken: str = ""
) -> HttpResponse:
    connect_path = reverse(f"{provider.id}_connect")
    return codes.ask_for_code(request, f"connect {provider.name}", connect_path, next_page, taken)


def _connect_page(
    request: HttpRequest, provider: Provider, next_page: str | None, reason: str = ""
) -> HttpResponse:
    variables = {"provider": provider, "redirect_field_value": next_page, "reason": reason}
    return render(request, "connect.html", variables, status=403 if reason else 200)


class ConnectedProvider(NamedTuple):
    """A user of GitHub or Google who can sign in to an account."""

    id: int
    label: str
    connected_at: datetime


def providers_of(user_id: int | None) -> list[ConnectedProvider]:
    """Return the providers of a Django user, oldest first, including any that are turned off."""
    providers = []
    for account in SocialAccount.objects.filter(user_id=user_id).order_by("pk"):
        label = provider_label(account.provider, account.uid, account.extra_data)
        providers.append(ConnectedProvider(account.pk, label, account.date_joined))
    return providers


@never_cache
@guards.waits_for("the listing of sessions")
def list_sessions(request: HttpRequest) -> HttpResponse:
    """List the account's sessions and providers, or end the other sessions after a POST."""
    variables = {"connections": providers_of(request.user.pk)}
    view = ListUserSessionsView.as_view(template_name="sessions.html", extra_context=variables)
    response: HttpResponse = view(request)
    return response


@never_cache
@login_required
def disconnect(request: HttpRequest, connection_id: int) -> HttpResponse:
    """Ask for a code, offer to disconnect a provider, or do so after a POST.

    The code proves that the user can still sign in afterwards. It also keeps an intruder who has
    lost the mailbox from disconnecting the owner's providers.
    """
    back_to_list = HttpResponseRedirect(reverse("usersessions_list"))
    labels = {provider.id: provider.label for provider in providers_of(request.user.pk)}
    label = labels.get(connection_id)
    if label is None:
        return back_to_list
    if not codes.has_recent_code(request):
        return codes.ask_for_code(request, f"disconnect {label}", request.path, next_page=None)
    if request.method != "POST":
        return render(request, "disconnect.html", {"label": label})
    with database.write_transaction():
        SocialAccount.objects.filter(pk=connection_id).delete()
        # End all others, because the session that connected the provider began with a code.
        sessions = UserSession.objects.filter(user=request.user)
        for session in sessions.exclude(session_key=request.session.session_key):
            session.end()
    return back_to_list


class ProviderAdapter(DefaultSocialAccountAdapter):
    """The django-allauth adapter for sign-in with GitHub or Google. It accepts a new user only with
    a primary e-mail address that the provider has verified."""

    def pre_social_login(self, request: HttpRequest, sociallogin: SocialLogin) -> None:
        """Finish connecting a provider, or check a new user. Refuse one who may not sign up, and
        lead one whose address has an account to the page that connects the provider."""
        if sociallogin.state.get("process") == AuthProcess.CONNECT:
            raise ImmediateHttpResponse(_finish_connecting(request, sociallogin))
        if sociallogin.is_existing:
            return
        # A secondary address counts too. Otherwise its owner would get a second, empty account,
        # from which the provider could never be moved.
        for email in _verified_addresses(sociallogin):
            if codes.has_account(email):
                next_page = sociallogin.get_redirect_url(request)
                page = _code_page(request, sociallogin.provider, next_page, taken=email)
                raise ImmediateHttpResponse(page)
        addresses = sociallogin.email_addresses
        address = next((item for item in addresses if item.primary and item.verified), None)
        if address is None:
            reason = "Verify your primary address at the provider first, or sign in with a code."
            guards.refuse(request, reason)
        address.email = normalized(address.email)
        same_address = User.objects.filter(email=address.email)
        # Anybody can create an unconfirmed user by requesting a code for this address. Delete that
        # user, so that it does not lock out the address's owner.
        with database.write_transaction():
            same_address.filter(identity=None).delete()
        if same_address.exists():
            guards.refuse(request, "This address has just been used to sign up. Try again.")
        if not codes.may_sign_up(address.email):
            reason = (
                f"{settings.CONFIG.sign_up.restriction} Your primary address at the provider is"
                f" {address.email}. To use another address, sign in with a code."
            )
            guards.refuse(request, reason)
        guards.count_connection(request, address.email)
        sociallogin.email_addresses = [address]
        sociallogin.user.email = address.email

    def save_user(
        self, request: HttpRequest, sociallogin: SocialLogin, form: object = None
    ) -> User:
        """Store a new user, and tell the owner of the address, who may be somebody else and would
        later sign in to this account with a code."""
        user: User = super().save_user(request, sociallogin, form)
        _announce(user, sociallogin.account)
        return user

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
