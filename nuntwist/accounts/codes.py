"""Sign-in with a one-time code that is sent by e-mail. The same form is used to sign up and to sign
in."""

from __future__ import annotations

import logging
import re
from typing import ClassVar

from allauth.account import views as allauth_views
from allauth.account.adapter import DefaultAccountAdapter
from allauth.account.forms import RequestLoginCodeForm
from allauth.account.models import EmailAddress
from allauth.account.utils import get_next_redirect_url
from allauth.core import context as allauth_context
from django.conf import settings
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.shortcuts import render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.cache import never_cache

from nuntwist.accounts import appearance, database, guards
from nuntwist.accounts.guests import new_id

ADDRESS_KEY = "code_address"
"""The session key that stores the e-mail address to which the last code was sent."""
# The allowed form of an e-mail address. It excludes quotes, "%", "!" and "=?", which can route an
# e-mail to a domain other than the one in the address.
_PLAIN_ADDRESS = re.compile(r"[a-z0-9._+'&=#/~-]{1,64}@[a-z0-9.-]{1,189}")
_logger = logging.getLogger(__name__)


@never_cache
@guards.waits_for("the mail server", only="POST")
def request_code(request: HttpRequest) -> HttpResponse:
    """Show the e-mail address form, or send a code, which replaces the session's previous code."""
    if request.user.is_authenticated:
        return HttpResponseRedirect(get_next_redirect_url(request) or "/")
    response: HttpResponse = allauth_views.request_login_code(request)
    return response


@never_cache
def confirm_code(request: HttpRequest) -> HttpResponse:
    """Show the code form, or check the code. Offer to send a new code if none is valid any more."""
    response: HttpResponse = allauth_views.confirm_login_code(request)
    # django-allauth redirects to the first form when the session has no valid code.
    first_form = (reverse("account_login"), reverse("account_request_login_code"))
    if request.user.is_authenticated or response.get("Location") not in first_form:
        return response
    # Fall back to the address that the code form posts in a hidden field, because the session,
    # which also stores it, expires soon after the code does.
    email = request.session.pop(ADDRESS_KEY, None) or request.POST.get("email")
    variables = {
        "form": AddressForm(initial={"email": email}),
        "redirect_field_value": get_next_redirect_url(request),
        "needs_another": True,
    }
    return render(request, "account/request_login_code.html", variables)


class AddressForm(RequestLoginCodeForm):
    """The e-mail address form. Unlike django-allauth's form, it also accepts unknown addresses."""

    def clean_email(self) -> object:
        """Validate the address, and apply the rate limits. For an unknown address, create an
        unconfirmed user, which becomes an account when the right code is entered."""
        email = self.cleaned_data["email"].lower()
        known = EmailAddress.objects.filter(email=email)
        if not is_plain(email) and not known.filter(verified=True).exists():
            raise ValidationError("This address has unusual characters. Use another one.")
        guards.count_mail(allauth_context.request, email)
        with database.write_transaction():
            if address := known.first():
                # Postpone the deletion of an unconfirmed user, which is timed from ``date_joined``.
                unconfirmed = User.objects.filter(pk=address.user_id, identity=None)
                unconfirmed.update(date_joined=timezone.now())
            else:
                user = User.objects.create_user(new_id(), email, date_joined=timezone.now())
                EmailAddress.objects.create(user=user, email=email, primary=True)
            return super().clean_email()


def is_plain(email: str) -> bool:
    """Whether mail to this address is sure to be delivered to exactly this address, so that access
    rules can trust it."""
    local, _, domain = email.rpartition("@")
    try:
        encoded = domain.encode("idna")
        # The encoding changes some domains: mail to "faß.de" would go to "fass.de".
        is_same_domain = domain.isascii() or encoded.decode("idna") == domain
    except UnicodeError:
        return False
    return is_same_domain and bool(_PLAIN_ADDRESS.fullmatch(f"{local}@{encoded.decode()}"))


class AccountAdapter(DefaultAccountAdapter):
    """The django-allauth adapter that sends sign-in codes by e-mail, or prints them."""

    error_messages: ClassVar[dict[str, str]] = DefaultAccountAdapter.error_messages | {
        "incorrect_code": "Incorrect code. Only the newest code that you asked for works.",
        "email_password_mismatch": "The address or the password is not correct.",
        "too_many_login_attempts": "Too many failed attempts. Ask for another code.",
    }

    def send_mail(self, template_prefix: str, email: str, context: dict[str, object]) -> None:
        """Send or print a code, or end the request with status 503."""
        if template_prefix != "account/email/login_code":
            # Send nothing but sign-in codes, because other e-mails would bypass the rate limits.
            # django-allauth tries to send another kind only when the user is deactivated.
            guards.refuse(self.request, "This account cannot sign in.")
        if settings.CONFIG.mail is None:
            # Print with a single write, so that the lines of two threads do not interleave.
            print(f"The code for {email} is {context['code']}.\n", end="", flush=True)
        else:
            self._send_code(template_prefix, email, context)
        self.request.session[ADDRESS_KEY] = email

    def _send_code(self, template_prefix: str, email: str, context: dict[str, object]) -> None:
        name = appearance.current.values().get("name") or settings.CONFIG.host
        context = context | {"name": name, "origin": settings.CONFIG.origin}
        database.release_connection()
        try:
            super().send_mail(template_prefix, email, context)
        except (OSError, ValueError) as error:
            guards.uncount_mail(self.request, email)
            _logger.error("A code was not sent: %r. If this repeats, check ACCOUNTS_MAIL.", error)
            reason = "We could not send the code. Check the address, or try again later."
            guards.refuse(self.request, reason, status=503)

    def set_password(self, user: User, password: str) -> None:
        """Store only the password, so that an account that was deleted meanwhile stays deleted."""
        user.set_password(password)
        User.objects.filter(pk=user.pk).update(password=user.password)

    def is_safe_url(self, url: str) -> bool:
        """Whether it is safe to redirect to the parameter ``next``, which may not be a valid
        URL."""
        try:
            return url.isprintable() and bool(super().is_safe_url(url))
        except ValueError:
            return False
