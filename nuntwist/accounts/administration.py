"""Finds, changes and deletes accounts, while servers may be running.

An account is an ``Identity``, which holds the user id, and a Django user, to which every session,
code, password and provider refers. To revoke all of those, the Django user is deleted or replaced.
Editing it would not be enough: a request that has loaded it already could still store a password or
the old address.
"""

from allauth.account.models import EmailAddress
from allauth.socialaccount.models import SocialAccount
from allauth.usersessions.models import UserSession
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.core.validators import validate_email

from nuntwist.accounts import codes, database
from nuntwist.accounts.addresses import normalized, spellings
from nuntwist.accounts.current_account import SignedInAccount
from nuntwist.accounts.guests import new_id
from nuntwist.accounts.models import Identity
from nuntwist.accounts.profiles import profile_of


def find_account(name: str) -> tuple[str, User]:
    """Return the id of an account, without its prefix, and its Django user.

    :param name: the whole address in any spelling, or the user id with or without ``account:``.
    :raises ValidationError: there is no such account.
    """
    name = database.storable(name).strip()
    identities = Identity.objects.select_related("user")
    if "@" in name:
        identity = identities.filter(user__emailaddress__email=codes.stored_address(name)).first()
    else:
        identity = identities.filter(id=name.removeprefix("account:")).first()
    if identity is None or identity.user is None:
        raise ValidationError(
            f"No account has the address or the user id {name}. Find it with nun-db accounts list."
        )
    return identity.id, identity.user


def describe_account(name: str) -> SignedInAccount:
    """Return what a token would say about an account; see :func:`find_account`. The id of a
    deleted account is accepted too, and has an empty address."""
    account_id = database.storable(name).strip().removeprefix("account:")
    if Identity.objects.filter(id=account_id, user=None).exists():
        return SignedInAccount(account_id, email="", profile={})
    account_id, user = find_account(name)
    provider = SocialAccount.objects.filter(user=user).order_by("pk").first()
    profile = profile_of(provider.extra_data) if provider else {}
    return SignedInAccount(account_id, user.email.lower(), profile)


def delete_account(account_id: str) -> None:
    """Delete the account or the guest with this id. Only the id is kept, so that it is never used
    again."""
    with database.write_transaction():
        identity, _ = Identity.objects.get_or_create(id=account_id)
        if identity.user is not None:
            _delete_user(identity.user)


def _delete_user(user: User) -> None:
    """Delete a Django user with its sessions, address, password and providers, which also
    invalidates its pending codes. The identity remains. Call this in a ``write_transaction``."""
    # Lock the row, or a concurrent sign-in could add a session whose foreign key fails the commit.
    User.objects.select_for_update().filter(pk=user.pk).first()
    for session in UserSession.objects.filter(user=user):
        session.end()
    user.delete()


def change_address(name: str, email: str) -> tuple[str, str, str]:
    """Give an account another verified address, and revoke every earlier way to sign in to it.

    :param name: names the account, as for :func:`find_account`.
    :returns: the id without its prefix, the old address, and the new address as it is stored.
    :raises ValidationError: there is no such account, or the address is invalid or taken.
    """
    email = normalized(email)
    invalid = f"{email!r} is not an address that the sign-in form accepts."
    if not codes.is_plain(email):
        raise ValidationError(invalid)
    try:
        validate_email(email)
    except ValidationError:
        raise ValidationError(invalid) from None
    with database.write_transaction():
        account_id, old_user = find_account(name)
        if owner := Identity.objects.filter(user__emailaddress__email__in=spellings(email)).first():
            raise ValidationError(f"The address {email} belongs to account:{owner.id} already.")
        # Anybody can create an unconfirmed user by requesting a code, so it reserves no address.
        User.objects.filter(email=email, identity=None).delete()
        user = User.objects.create_user(
            new_id(),
            email,
            is_active=old_user.is_active,
            date_joined=old_user.date_joined,
            last_login=old_user.last_login,
        )
        EmailAddress.objects.create(user=user, email=email, primary=True, verified=True)
        Identity.objects.filter(id=account_id).update(user=user)
        _delete_user(old_user)
    return account_id, old_user.email, email
