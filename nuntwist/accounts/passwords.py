"""Sign-in with a password, if ``ACCOUNTS_PASSWORDS`` is on.

Django and django-allauth validate, hash and compare passwords; this module arranges their forms.
One page sets a password, and it needs a recent code. It serves for signing up, for changing a
password, and for replacing a forgotten one.

Keyboards differ in whether they send an accented letter as one character or as two. So a password
is validated and hashed in Unicode's composed form, NFC, as RFC 8265 recommends.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, override
from unicodedata import normalize

from allauth.account import views as allauth_views
from allauth.account.fields import PasswordField
from allauth.account.forms import LoginForm, SetPasswordForm
from allauth.account.models import EmailAddress
from allauth.account.signals import password_set
from allauth.account.utils import filter_users_by_email, get_next_redirect_url
from allauth.socialaccount.models import SocialAccount
from django.conf import settings
from django.contrib.auth import update_session_auth_hash
from django.contrib.auth.hashers import PBKDF2PasswordHasher
from django.contrib.auth.models import User
from django.contrib.auth.password_validation import validate_password
from django.core.exceptions import ValidationError
from django.core.validators import validate_email
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.shortcuts import render
from django.urls import URLPattern, path
from django.views.decorators.cache import never_cache

from nuntwist.accounts import codes, database, guards, sign_in
from nuntwist.accounts.guests import View, new_id
from nuntwist.accounts.models import Identity


class PasswordHasher(PBKDF2PasswordHasher):
    """Django's default hasher, with the work factor that OWASP recommends. With Django's higher
    one, a class that signs in at once would time out in the queue of a slow machine."""

    iterations = 600_000

    @override
    def encode(self, password: str, salt: str, iterations: int | None = None) -> str:
        """Hash a password, without occupying a connection to the database meanwhile."""
        database.release_connection()
        return super().encode(password, salt, iterations)


def routes() -> list[URLPattern]:
    """Return the routes for passwords."""
    return [
        path("login/password/", _if_enabled(_hashes(_sign_in)), name="password_login"),
        path("password/", _if_enabled(_hashes(_choose)), name="password_choose"),
    ]


def _if_enabled(view: View) -> View:
    @wraps(view)
    def checked(request: HttpRequest) -> HttpResponse:
        if settings.CONFIG.passwords:
            return view(request)
        reason = "This site has no passwords. Its operator can set ACCOUNTS_PASSWORDS=on."
        return guards.refusal(request, reason, 404)

    return never_cache(checked)


def _hashes(view: View) -> View:
    """Decorate a view whose POST requests hash a password, so that they take turns."""
    in_turn = guards.waits_for("the hashing of passwords", only="POST")(view)

    @wraps(view)
    def counted(request: HttpRequest) -> HttpResponse:
        if request.method == "POST":
            guards.count(request, guards.PASSWORD_FORMS)
        return in_turn(request)

    return counted


class PasswordLoginForm(LoginForm):
    """The sign-in form of django-allauth, with a required password and limited guesses."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # django-allauth omits this field, because signing up needs no password.
        self.fields["password"] = PasswordField(label="Password", autocomplete="current-password")

    def clean(self) -> object:
        """Check the password, and count it as a guess unless it is right."""
        if self.errors:
            return self.cleaned_data
        email = codes.stored_address(self.cleaned_data["login"])
        self.cleaned_data["login"] = email
        users = filter_users_by_email(email, prefer_verified=True)
        hashes = sorted(user.password for user in users if user.has_usable_password())
        with guards.counted_guess(self.request, email, hashes):
            return super().clean()


_login_view: View = allauth_views.LoginView.as_view(form_class=PasswordLoginForm)


def _sign_in(request: HttpRequest) -> HttpResponse:
    if request.user.is_authenticated:
        return HttpResponseRedirect(get_next_redirect_url(request) or "/")
    return _login_view(request)


def _choose(request: HttpRequest) -> HttpResponse:
    user = request.user
    next_page = get_next_redirect_url(request)
    if not isinstance(user, User) or not codes.has_recent_code(request):
        return codes.ask_for_code(request, "choose a password", request.path, next_page)
    entered = {name: normalize("NFC", request.POST.get(name, "")) for name in request.POST}
    form = SetPasswordForm(user=user, data=entered if request.method == "POST" else None)
    if not form.is_valid():
        variables = {
            "form": form,
            "redirect_field_value": next_page,
            "connections": sign_in.providers_of(user.pk),
        }
        return render(request, "account/password_set.html", variables)
    form.save()
    # Django ends every session that began with another password, so renew this one.
    update_session_auth_hash(request, user)
    password_set.send(sender=User, request=request, user=user)
    return HttpResponseRedirect(next_page or "/")


def set_as_operator(email: str, read_password: Callable[[], str], *, create: bool) -> list[str]:
    """Set the password of an account without a code, end its sessions, and disconnect its
    providers, any of which may belong to an intruder.

    :param read_password: called when the address has been accepted.
    :param create: whether to create a missing account, whose address then counts as verified.
    :returns: the labels of the disconnected providers.
    :raises ValidationError: the address or the password is refused, or there is no such account.
    """
    email = codes.stored_address(email)
    accounts = User.objects.filter(email=email, identity__isnull=False)
    missing = f"No account has the address {email}. Add --create to make one."
    if not accounts.exists():
        validate_email(email)
        if not codes.is_plain(email):
            raise ValidationError("This address has unusual characters. Use another one.")
        if not create:
            raise ValidationError(missing)
    password = read_password()
    if len(password.encode()) > guards.MAX_PARAMETER_BYTES:
        raise ValidationError(f"A password may have {guards.MAX_PARAMETER_BYTES} bytes.")
    password = normalize("NFC", password)
    user = User(username=new_id(), email=email)
    validate_password(password, user)
    # Hash before the transaction, which blocks the writes of a running server.
    user.set_password(password)
    with database.write_transaction():
        if accounts.update(password=user.password):
            user_id = accounts.get().pk
            labels = [provider.label for provider in sign_in.providers_of(user_id)]
            SocialAccount.objects.filter(user_id=user_id).delete()
            return labels
        if not create:
            raise ValidationError(missing)
        User.objects.filter(email=email, identity=None).delete()
        user.save()
        EmailAddress.objects.create(user=user, email=email, primary=True, verified=True)
        Identity.objects.create(id=new_id(), user=user)
    return []
