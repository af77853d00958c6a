"""Creates the accounts of ``nun-db accounts import``.

An imported account has the rows that a first sign-in by code leaves: a user without a password, a
verified address, and an identity. One transaction compares the file with the existing accounts and
inserts the rows. Sign-ins wait for that transaction, so the addresses are validated before it, and
the rows are inserted with SQL, without the cost of building Django's model objects.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Final

from allauth.account.models import EmailAddress
from django.contrib.auth.hashers import make_password
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.db import connection
from django.db.models import OuterRef, Subquery
from django.utils import timezone

from nuntwist.accounts import codes, database
from nuntwist.accounts.addresses import ascii_address, normalized, spellings
from nuntwist.accounts.guests import new_id
from nuntwist.accounts.models import Identity
from nuntwist.accounts.user_file import ListedUser, UserFile

BATCH_USERS: Final = 2000
"""The most users in one statement. PostgreSQL ends a transaction that pauses for long between two
statements."""
PASSES: Final = 3
"""How often an import reports progress for each user: it validates, compares and inserts."""

# Both databases name the columns of VALUES in this way. The first one holds the user name.
_INSERT_USERS: Final = """
    INSERT INTO auth_user (username, email, password, date_joined,
        first_name, last_name, is_active, is_staff, is_superuser)
    SELECT column1, column2, %s, %s, '', '', TRUE, FALSE, FALSE
"""
_INSERT_ADDRESSES: Final = """
    INSERT INTO account_emailaddress (user_id, email, verified, "primary")
    SELECT (SELECT id FROM auth_user WHERE username = column1), column2, TRUE, TRUE
"""
_INSERT_IDENTITIES: Final = """
    INSERT INTO accounts_identity (user_id, id)
    SELECT (SELECT id FROM auth_user WHERE username = column1), column2
"""


def import_users(file: UserFile, advance: Callable[[int], object]) -> None:
    """Create the missing accounts of a file, and fill in ``id`` and ``exists`` of its users.

    Lines that cannot be imported are added to ``file.errors``. If it has any, nothing is changed.

    :param advance: called with the number of users who have completed one of the ``PASSES``.
    :raises django.db.Error: the database has failed.
    """

    def batches(users: list[ListedUser]) -> Iterator[list[ListedUser]]:
        for start in range(0, len(users), BATCH_USERS):
            batch = users[start : start + BATCH_USERS]
            yield batch
            advance(len(batch))

    for batch in batches(file.users):
        file.errors.update(_clean_addresses(batch))
    for line, error in _duplicates(file.users):
        file.errors.setdefault(line, error)
    valid = [user for user in file.users if user.line not in file.errors]
    # In this order, the indexes of addresses are read and written sequentially.
    valid.sort(key=lambda user: user.email)
    with database.write_transaction():
        for batch in batches(valid):
            file.errors.update(_compare_with_accounts(batch))
        if file.errors:
            return
        for batch in batches(valid):
            _create([user for user in batch if not user.exists])


def _clean_addresses(users: list[ListedUser]) -> Iterator[tuple[int, str]]:
    """Normalise the addresses as the sign-in form does; yield an error for each that it refuses."""
    field = codes.AddressForm.base_fields["email"]
    for user in users:
        try:
            user.email = normalized(field.clean(user.email))
        except ValidationError:
            # The value is not shown, because a misplaced column may hold passwords.
            yield user.line, "The field email is not a valid address."
            continue
        if not codes.is_plain(user.email):
            remedy = "" if user.email.isascii() else " Write its domain in Punycode (xn--...)."
            yield user.line, f"The sign-in form refuses the unusual address {user.email}.{remedy}"


def _duplicates(users: list[ListedUser]) -> Iterator[tuple[int, str]]:
    """Yield an error for each line that repeats the address or the id of an earlier one."""
    line_of_address: dict[str, int] = {}
    line_of_id: dict[str, int] = {}
    for user in users:
        first = line_of_address.setdefault(ascii_address(user.email), user.line)
        if first != user.line:
            yield user.line, f"The address {user.email} is also in line {first}."
        first = line_of_id.setdefault(user.id, user.line)
        if user.id and first != user.line:
            yield user.line, f"The id {user.id} is also in line {first}."


def _compare_with_accounts(users: list[ListedUser]) -> Iterator[tuple[int, str]]:
    """Mark the users who have an account already; yield an error for each whose address or id is
    taken."""
    # Subqueries use the indexes. For a join, PostgreSQL would scan a table for each batch.
    id_of_owner = Subquery(Identity.objects.filter(user=OuterRef("user")).values("id"))
    address_of_owner = Subquery(User.objects.filter(pk=OuterRef("user")).values("email"))
    candidates = {user.line: spellings(user.email) for user in users}
    addresses = EmailAddress.objects.filter(email__in=list(chain(*candidates.values())))
    found = addresses.values_list("email", id_of_owner)
    id_of_address = {email: identity for email, identity in found if identity}
    identities = Identity.objects.filter(id__in=[user.id for user in users])
    address_of_id = dict(identities.values_list("id", address_of_owner))
    for user in users:
        stored = (email for email in candidates[user.line] if email in id_of_address)
        user.email = next(stored, user.email)
        existing_id = id_of_address.get(user.email)
        if existing_id and user.id in ("", existing_id):
            user.id = existing_id
            user.exists = True
        elif existing_id:
            yield user.line, f"The address {user.email} belongs to account:{existing_id}."
        elif user.id in address_of_id:
            owner = address_of_id[user.id] or "a deleted account"
            yield user.line, f"The id {user.id} belongs to {owner}."


def _create(users: list[ListedUser]) -> None:
    """Create accounts for users whose addresses and ids belong to no account."""
    # Somebody who is waiting for a first code has an unconfirmed user. That user becomes the
    # account, so that the code still works.
    unconfirmed = EmailAddress.objects.filter(email__in=[user.email for user in users])
    unconfirmed_names = dict(unconfirmed.values_list("email", "user__username"))
    EmailAddress.objects.filter(email__in=unconfirmed_names).update(verified=True)
    # Django needs a unique user name, which nobody sees.
    prefix = new_id()
    addresses = []
    identities = []
    for user in users:
        name = unconfirmed_names.get(user.email)
        if name is None:
            name = f"{prefix}-{user.line}"
            addresses.append((name, user.email))
        user.id = user.id or new_id()
        identities.append((name, user.id))
    no_password = make_password(None)
    now = connection.ops.adapt_datetimefield_value(timezone.now())
    _insert(_INSERT_USERS, addresses, no_password, now)
    _insert(_INSERT_ADDRESSES, addresses)
    _insert(_INSERT_IDENTITIES, identities)


def _insert(statement: str, pairs: Sequence[tuple[str, str]], *parameters: str | None) -> None:
    """Run an ``INSERT ... SELECT`` with its own parameters, and with pairs as its source."""
    if not pairs:
        return
    placeholders = ", ".join(["(%s, %s)"] * len(pairs))
    values = [*parameters, *chain.from_iterable(pairs)]
    with connection.cursor() as cursor:
        cursor.execute(f"{statement} FROM (VALUES {placeholders}) AS pairs", values)
