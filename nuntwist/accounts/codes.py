"""Sign-in with a one-time code that is sent by e-mail. The same form is used to sign up and to sign
in.

While sign-up is closed, the form must not reveal who has an account. So an unknown address takes
the same steps as any other, with an unconfirmed user and a code, but that code is neither sent nor
accepted.

Adding another way to sign in, a password or a provider, needs a recent code. So a stolen session or
a shared password cannot be turned into lasting access.
"""

import logging
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar, override
from unicodedata import normalize
from urllib.parse import urlencode

from allauth.account import views as allauth_views
from allauth.account.adapter import DefaultAccountAdapter
from allauth.account.authentication import get_authentication_records
from allauth.account.forms import RequestLoginCodeForm
from allauth.account.models import EmailAddress
from allauth.account.utils import get_next_redirect_url
from allauth.core import context as allauth_context
from allauth.socialaccount.models import SocialAccount
from django import forms
from django.conf import settings
from django.contrib.auth.models import User
from django.core import mail
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.shortcuts import render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.cache import never_cache

from nuntwist.accounts import appearance, database, guards, outbox
from nuntwist.accounts.addresses import ascii_address, ascii_domain, normalized, spellings
from nuntwist.accounts.guests import new_id
from nuntwist.accounts.models import Identity

RECENT_SECONDS = 10 * 60
"""How long a session may set a password or change its providers after it has entered a code."""
ADDRESS_KEY = "code_address"
"""The session key that stores the e-mail address to which the last code was sent, as the visitor
has spelt it. A page that showed the spelling of the account would reveal that it exists."""
# The allowed form of an e-mail address. It excludes quotes, "%", "!" and "=?", which can route an
# e-mail to a domain other than the one in the address.
_PLAIN_ADDRESS = re.compile(r"[a-z0-9._+'&=#/~-]{1,64}@[a-z0-9.-]{1,189}")
_MAX_ADDRESS_LENGTH = 254
"""The size of the database columns that hold an e-mail address."""
_CODE_TEMPLATE = "account/email/login_code"
_NOT_INVITED = (
    "It has no account, and ACCOUNTS_SIGN_UP is closed. Invite it with nun-db accounts import."
)
_logger = logging.getLogger(__name__)


@never_cache
@guards.waits_for("the mail server", only="POST")
def request_code(request: HttpRequest) -> HttpResponse:
    """Show the e-mail address form, or send a code, which replaces the session's previous code."""
    if request.user.is_authenticated:
        return HttpResponseRedirect(get_next_redirect_url(request) or "/")
    response: HttpResponse = allauth_views.request_login_code(request)
    if request.method == "POST" and isinstance(response, HttpResponseRedirect):
        request.session[ADDRESS_KEY] = normalized(request.POST.get("email", ""))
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


@never_cache
@guards.waits_for("the mail server", only="POST")
def request_own_code(request: HttpRequest) -> HttpResponse:
    """Offer or send a code to the user who is signed in."""
    view = allauth_views.RequestReauthenticationCodeView.as_view(form_class=OwnAddressForm)
    response: HttpResponse = view(request)
    return response


def has_recent_code(request: HttpRequest) -> bool:
    """Whether the session is signed in, and has entered a code within ``RECENT_SECONDS``."""
    records = get_authentication_records(request, request.user)
    earliest = time.time() - RECENT_SECONDS
    return any(record["method"] == "code" and record["at"] > earliest for record in records)


def ask_for_code(
    request: HttpRequest, purpose: str, path: str, next_page: str | None, taken: str = ""
) -> HttpResponse:
    """Return the page that sends a code, whether or not the visitor is signed in.

    :param purpose: completes the sentence "Before you ...".
    :param path: the page that needs the code, to which the visitor returns.
    :param next_page: the parameter ``next`` for that page.
    :param taken: the address for which a sign-up was refused, because it has an account.
    """
    query = f"?{urlencode({'next': next_page})}" if next_page else ""
    variables = {
        # In HTML, an e-mail field with a domain in Unicode is invalid.
        "form": AddressForm(initial={"email": ascii_address(taken)}),
        "purpose": purpose,
        "taken": taken,
        "redirect_field_value": path + query,
    }
    status = 403 if taken else 200
    return render(request, "account/request_reauthentication_code.html", variables, status=status)


class OwnAddressForm(forms.Form):
    """Requests a code for the address of the user who is signed in. It has no fields."""

    def __init__(self, user: User, **options: Any) -> None:
        super().__init__(**options)
        self._email = user.email.lower()

    @override
    def clean(self) -> dict[str, Any]:
        """Apply the rate limits, and return the address."""
        guards.count_mail(allauth_context.request, self._email)
        return {"email": self._email}


class AddressForm(RequestLoginCodeForm):
    """The e-mail address form. Unlike django-allauth's form, it also accepts unknown addresses."""

    def clean_email(self) -> object:
        """Validate the address, and apply the rate limits. For an unknown address, create an
        unconfirmed user, which becomes an account when the right code is entered."""
        email = stored_address(self.cleaned_data["email"])
        self.cleaned_data["email"] = email
        _check_address(email)
        guards.count_mail(allauth_context.request, email)
        with database.write_transaction():
            if address := EmailAddress.objects.filter(email=email).first():
                # Postpone the deletion of an unconfirmed user, which is timed from ``date_joined``.
                unconfirmed = User.objects.filter(pk=address.user_id, identity=None)
                unconfirmed.update(date_joined=timezone.now())
            else:
                user = User.objects.create_user(new_id(), email, date_joined=timezone.now())
                EmailAddress.objects.create(user=user, email=email, primary=True)
            return super().clean_email()


def _check_address(email: str) -> None:
    """Raise ``ValidationError`` if the form must tell the visitor to use another address."""
    if len(email) > _MAX_ADDRESS_LENGTH:
        raise ValidationError("This address is too long. Use another one.")
    if settings.CONFIG.sign_up.is_closed or has_account(email):
        return
    if ascii_domain(email.rpartition("@")[2]) is None:
        raise ValidationError("This domain has unusual characters. Write it in Punycode (xn--...).")
    if not is_plain(email):
        raise ValidationError("This address has unusual characters. Use another one.")
    if not may_sign_up(email):
        raise ValidationError(settings.CONFIG.sign_up.restriction)


def has_account(email: str) -> bool:
    """Whether an address has an account in any spelling, and not only an unconfirmed user."""
    return _address_of_account(email) is not None


def stored_address(email: str) -> str:
    """Return an address as its account spells it, or else as a new account would."""
    return _address_of_account(email) or normalized(email)


def _address_of_account(email: str) -> str | None:
    candidates = spellings(email)
    addresses = EmailAddress.objects.filter(email__in=candidates, user__identity__isnull=False)
    stored: list[str] = list(addresses.values_list("email", flat=True))
    # Releases up to 2.3.0 allowed an account for each spelling, and each must stay reachable.
    return min(stored, key=candidates.index, default=None)


def may_sign_up(email: str) -> bool:
    """Whether ``ACCOUNTS_SIGN_UP`` allows a new account with this lower-case address."""
    policy = settings.CONFIG.sign_up
    if policy.is_open:
        return True
    domain = email.rpartition("@")[2]
    return is_plain(email) and policy.lists(domain)


def is_plain(email: str) -> bool:
    """Whether mail to this address is sure to be delivered to exactly this address, so that access
    rules can trust it."""
    local, _, domain = email.rpartition("@")
    encoded = ascii_domain(domain)
    return encoded is not None and bool(_PLAIN_ADDRESS.fullmatch(f"{local}@{encoded}"))


def _print_code(email: str, context: dict[str, object]) -> None:
    _print_line(f"The code for {email} is {context['code']}.")


def _print_line(line: str) -> None:
    # Print with a single write, so that the lines of two threads do not interleave.
    print(f"{line}\n", end="", flush=True)


class AccountAdapter(DefaultAccountAdapter):
    """The django-allauth adapter that sends or prints sign-in codes, and admits new users."""

    error_messages: ClassVar[dict[str, str]] = DefaultAccountAdapter.error_messages | {
        "incorrect_code": "Incorrect code. Only the newest code that you asked for works.",
        "email_password_mismatch": "The address or the password is not correct.",
        "too_many_login_attempts": "Too many failed attempts. Ask for another code.",
    }

    def pre_login(self, request: HttpRequest, user: User, **options: object) -> object:
        """End the request with status 403 if it would create an account that is not allowed, or if
        the user has been deleted since the request began.

        Every kind of sign-in passes here. The setting may have changed since the code was
        requested, or the code may come from a server with another setting.
        """
        if not User.objects.filter(pk=user.pk).exists():
            guards.refuse(request, guards.ACCOUNT_CHANGED)
        is_account = Identity.objects.filter(user=user).exists()
        if not is_account and not may_sign_up(user.email.lower()):
            with database.write_transaction():
                User.objects.filter(pk=user.pk, identity=None).delete()
            request.session.flush()
            guards.refuse(request, settings.CONFIG.sign_up.restriction)
        if not is_account and stored_address(user.email) != normalized(user.email):
            # Since the code was sent, the address has got an account in another spelling.
            request.session.flush()
            guards.refuse(request, guards.ACCOUNT_CHANGED)
        return super().pre_login(request, user, **options)

    def post_login(self, request: HttpRequest, user: User, **options: Any) -> object:
        """Undo a sign-in with status 403 if its provider has been disconnected meanwhile."""
        response = super().post_login(request, user, **options)
        sociallogin = (options["signal_kwargs"] or {}).get("sociallogin")
        if sociallogin is None:
            return response
        # The session is listed by now, so a disconnection after this check ends it.
        with database.write_transaction():
            is_connected = SocialAccount.objects.filter(pk=sociallogin.account.pk).exists()
        if not is_connected:
            request.session.flush()
            guards.refuse(request, guards.ACCOUNT_CHANGED)
        return response

    def send_mail(self, template_prefix: str, email: str, context: dict[str, object]) -> None:
        """Send or print a code, or end the request with status 503."""
        # Send nothing but sign-in codes, because other e-mails would bypass the rate limits.
        # django-allauth tries to send another kind only when the user is deactivated.
        is_code = template_prefix == _CODE_TEMPLATE
        if settings.CONFIG.sign_up.is_closed and not self.request.user.is_authenticated:
            self._send_if_invited(email, context, is_invited=is_code and has_account(email))
        elif not is_code:
            guards.refuse(self.request, "This account cannot sign in.")
        elif settings.CONFIG.mail is None:
            _print_code(email, context)
        else:
            with self._waiting_for_mail_server(email):
                self._message(_CODE_TEMPLATE, email, context).send()

    def _send_if_invited(self, email: str, context: dict[str, object], *, is_invited: bool) -> None:
        if settings.CONFIG.mail is None:
            if is_invited:
                _print_code(email, context)
            else:
                _print_line(f"No code for {email!r}. {_NOT_INVITED}")
            return
        # Every request tests the mail server, so that all addresses see an outage alike. None waits
        # for the delivery, whose duration or failure would reveal the account.
        with self._waiting_for_mail_server(email), mail.mailers.default:
            message = self._message(_CODE_TEMPLATE, email, context)
        if is_invited:
            outbox.send_later(message)
        else:
            _logger.warning("An address got no code. %s", _NOT_INVITED)

    def announce_provider(self, email: str, label: str) -> None:
        """Tell the owner of an address that the provider's user ``label`` can now sign in."""
        if settings.CONFIG.mail is None:
            _print_line(f"{label} is now connected to the account {email}.")
            return
        message = self._message("account/email/provider_connected", email, {"label": label})
        outbox.send_later(message)

    def _message(self, template: str, email: str, context: dict[str, object]) -> mail.EmailMessage:
        name = appearance.current.values().get("name") or settings.CONFIG.host
        context = context | {"name": name, "origin": settings.CONFIG.origin}
        message: mail.EmailMessage = self.render_mail(template, email, context)
        return message

    @contextmanager
    def _waiting_for_mail_server(self, email: str) -> Iterator[None]:
        """End the request with status 503 if the mail server fails in a ``with`` block."""
        database.release_connection()
        try:
            yield
        except (OSError, ValueError) as error:
            guards.uncount_mail(self.request, email)
            outbox.log_failure(error)
            reason = "We could not send the code. Check the address, or try again later."
            guards.refuse(self.request, reason, status=503)

    def authenticate(self, request: HttpRequest, password: str, **credentials: str) -> object:
        """Return the user who has this address and password in any Unicode form, or None."""
        # Releases up to 2.3.0 hashed a password as it was typed. The hasher must not try these
        # forms itself, because a wrong password would then take longer if the account exists.
        variants = (normalize("NFC", password), password, normalize("NFD", password))
        for variant in dict.fromkeys(variants):
            if user := super().authenticate(request, password=variant, **credentials):
                return user
        return None

    def set_password(self, user: User, password: str) -> None:
        """Store only the password, or end the request if the user was deleted meanwhile."""
        user.set_password(password)
        if not User.objects.filter(pk=user.pk).update(password=user.password):
            guards.refuse(self.request, guards.ACCOUNT_CHANGED)

    def is_safe_url(self, url: str) -> bool:
        """Whether it is safe to redirect to the parameter ``next``, which may not be a valid
        URL."""
        try:
            return url.isprintable() and bool(super().is_safe_url(url))
        except ValueError:
            return False
