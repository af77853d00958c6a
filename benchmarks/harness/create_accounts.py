"""Creates signed-in accounts: ``python -m benchmarks.harness.create_accounts COUNT``.

It needs the environment of an instance, and prints the session cookie of each account on a line.
Thousands of real sign-ins would take longer than the benchmark.
"""

import os
import secrets
import sys
from datetime import UTC, datetime, timedelta

import django
from django.conf import settings
from django.contrib.auth import BACKEND_SESSION_KEY, HASH_SESSION_KEY, SESSION_KEY


def main(count: int) -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = "nuntwist.accounts.settings"
    django.setup()
    # These modules can be imported only after Django is set up.
    from django.contrib.auth.models import User
    from django.contrib.sessions.models import Session

    from nuntwist.accounts import database
    from nuntwist.accounts.guests import new_id
    from nuntwist.accounts.models import Identity
    from nuntwist.accounts.sessions import SessionStore

    database.set_up()
    emails = [f"user{number}@example.com" for number in range(count)]
    users = User.objects.bulk_create(User(username=email, email=email) for email in emails)
    Identity.objects.bulk_create(Identity(id=new_id(), user=user) for user in users)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    sessions = []
    for user in users:
        fields = {
            SESSION_KEY: str(user.pk),
            BACKEND_SESSION_KEY: settings.AUTHENTICATION_BACKENDS[0],
            HASH_SESSION_KEY: user.get_session_auth_hash(),
        }
        key = secrets.token_hex(16)
        data = SessionStore().encode(fields)
        sessions.append(Session(session_key=key, session_data=data, expire_date=tomorrow))
        print(f"{settings.SESSION_COOKIE_NAME}={key}")
    Session.objects.bulk_create(sessions)


if __name__ == "__main__":
    main(int(sys.argv[1]))
