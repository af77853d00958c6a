"""Decides which e-mail addresses, and which users of GitHub and Google, get an account."""

from datetime import timedelta
from typing import NoReturn

from allauth.account.forms import RequestLoginCodeForm
from allauth.account.models import EmailAddress
from allauth.core.exceptions import ImmediateHttpResponse
from allauth.socialaccount.adapter import DefaultSocialAccountAdapter
from allauth.socialaccount.models import SocialLogin
from django.contrib.auth.models import User
from django.contrib.sessions.backends.db import SessionStore
from django.db import transaction
from django.http import HttpRequest
from django.shortcuts import render
from django.utils import timezone

from accounts.guests import new_id


class AddressForm(RequestLoginCodeForm):
    """Sends a code to an unknown address too, so one form serves to sign up and to sign in."""

    def clean_email(self) -> str:
        """Apply the rate limits, and create a user that becomes an account with the right code."""
        with transaction.atomic():
            email = super().clean_email().lower()
            if self._user is None:
                _remove_abandoned()
                self._user = User.objects.create_user(new_id(), email)
                EmailAddress.objects.create(user=self._user, email=email, primary=True)
        return email


def _remove_abandoned() -> None:
    yesterday = timezone.now() - timedelta(days=1)
    User.objects.filter(identity=None, date_joined__lt=yesterday).delete()
    SessionStore.clear_expired()


class ProviderAdapter(DefaultSocialAccountAdapter):
    """Accepts only the verified primary address of a provider's user."""

    def pre_social_login(self, request: HttpRequest, sociallogin: SocialLogin) -> None:
        """Refuse a new user who could come to share an account with the owner of an address."""
        if sociallogin.state.get("process", "login") != "login":
            _refuse(request, "Accounts cannot be joined.")
        if sociallogin.is_existing:
            return
        addresses = sociallogin.email_addresses
        address = next((item for item in addresses if item.primary and item.verified), None)
        if address is None:
            _refuse(request, "Verify your primary e-mail address at the provider first.")
        same_address = User.objects.filter(email=address.email.lower())
        # Anybody can ask for a code for an address, which must not lock out its owner.
        same_address.filter(identity=None).delete()
        if same_address.exists():
            _refuse(request, "This address has an account already. Sign in with a code.")
        sociallogin.email_addresses = [address]
        sociallogin.user.email = address.email.lower()


def _refuse(request: HttpRequest, reason: str) -> NoReturn:
    raise ImmediateHttpResponse(render(request, "refused.html", {"reason": reason}, status=403))
