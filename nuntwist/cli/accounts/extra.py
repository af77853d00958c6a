"""Checks that the optional dependencies for accounts are installed. This is a separate module
with few imports, because ``nun-db init`` uses it on every operating system."""

from importlib.util import find_spec

from nuntwist.cli.output import CliError


def require_extra() -> None:
    """Raise CliError unless the optional dependencies ``nuntwist[accounts]`` are installed."""
    if not all(map(find_spec, ("allauth", "django", "oauthlib", "requests", "waitress"))):
        raise CliError(
            'Accounts need an extra: install it with pip install "WHEEL_FILE[accounts]".'
        )


def require_postgres_extra() -> None:
    """Raise CliError unless the optional dependencies ``nuntwist[postgres]`` are installed."""
    if not all(map(find_spec, ("psycopg", "psycopg_pool"))):
        raise CliError(
            'PostgreSQL needs an extra: install it with pip install "WHEEL_FILE[postgres]". In an'
            " image, write nuntwist[accounts,postgres,s3] into requirements.txt."
        )
