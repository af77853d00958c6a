"""The settings of Django and django-allauth, which follow from the environment."""

from os import environ
from urllib.parse import unquote

from django.contrib.messages import constants as message_levels
from django.core.mail.utils import DNS_NAME

from nuntwist.accounts import config
from nuntwist.accounts.profiles import PROVIDER_NAMES

_PRAGMAS = (
    "PRAGMA journal_mode=WAL",
    # A container with a read-only root has no directory for temporary files.
    "PRAGMA temp_store=MEMORY",
    # Connections stay open, so limit the cache of each to 64 KiB, and let the write-ahead log
    # shrink to 4 MiB after a large transaction.
    "PRAGMA cache_size=-64",
    "PRAGMA journal_size_limit=4194304",
)

CONFIG = config.read(environ)
if isinstance(CONFIG.store, config.PostgresLocation):
    from nuntwist.accounts.postgresql import AccountsSchema, SessionLocks

    # The secret is in the database, so ``database.set_up`` assigns SECRET_KEY.
    _schema = AccountsSchema(CONFIG.store)
    SCHEMA: AccountsSchema | None = _schema
    SESSION_LOCKS: SessionLocks | None = SessionLocks(_schema)
    DATABASES = {"default": _schema.django_settings(CONFIG.pool_size)}
else:
    SCHEMA = None
    SESSION_LOCKS = None
    if not (CONFIG.is_development or config.has_accounts(CONFIG.store)):
        config.require_sign_up(environ)
    SECRET_KEY = config.open_data(CONFIG.store)
    DATABASES = {
        "default": {
            "ENGINE": "nuntwist.accounts.sqlite_pool",
            "NAME": CONFIG.store / config.SQLITE_FILE,
            "OPTIONS": {
                "transaction_mode": "IMMEDIATE",
                "init_command": ";".join(_PRAGMAS),
                # On a busy machine, a burst of sign-ins can wait for the lock beyond the default.
                "timeout": 20,
            },
        }
    }

# In development, the module ``proxies`` checks the host, because Django has no ranges of addresses.
ALLOWED_HOSTS = ["*" if CONFIG.is_development else CONFIG.host]
CSRF_TRUSTED_ORIGINS = [CONFIG.origin]
CSRF_FAILURE_VIEW = "nuntwist.accounts.proxies.csrf_failure"
DATA_UPLOAD_MAX_NUMBER_FIELDS = 100
ROOT_URLCONF = "nuntwist.accounts.urls"
INSTALLED_APPS = [
    "nuntwist.accounts",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.humanize",
    "django.contrib.messages",
    "django.contrib.sessions",
    "allauth",
    "allauth.account",
    "allauth.socialaccount",
    "allauth.usersessions",
]
MIDDLEWARE = [
    "nuntwist.accounts.proxies.proxy_middleware",
    "nuntwist.accounts.guests.cookie_middleware",
    "django.middleware.security.SecurityMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "nuntwist.accounts.guards.request_middleware",
    "nuntwist.accounts.guards.SessionOutageMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "allauth.account.middleware.AccountMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.messages.context_processors.messages",
                "nuntwist.accounts.appearance.template_variables",
            ]
        },
    }
]
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "filters": {"once": {"()": "nuntwist.accounts.limits.OnceAMinute"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "filters": ["once"]}},
    "loggers": {
        name: {"handlers": ["stderr"], "level": level, "propagate": False}
        for name, level in {
            "allauth": "ERROR",
            "django": "ERROR",
            "nuntwist.accounts": "WARNING",
            # The module ``postgresql`` logs failed connections itself, with advice.
            "psycopg": "ERROR",
            "waitress": "WARNING",
            # Silence this logger's warning, which it emits whenever a request waits for a thread.
            "waitress.queue": "ERROR",
        }.items()
    },
}
# Drop success messages. The application's pages do not show them, so they would appear on a later
# form.
MESSAGE_LEVEL = message_levels.ERROR
MESSAGE_STORAGE = "django.contrib.messages.storage.cookie.CookieStorage"
TIME_ZONE = "UTC"

SESSION_ENGINE = "nuntwist.accounts.sessions"
SESSION_COOKIE_AGE = 90 * 24 * 3600
SESSION_COOKIE_SECURE = CONFIG.origin.startswith("https:")
CSRF_COOKIE_SECURE = SESSION_COOKIE_SECURE
# Browsers accept a cookie with the __Host- prefix only from this exact host, so another subdomain
# cannot set one. The module ``headers`` lists the cookies that reach Django.
_prefix = "__Host-" if SESSION_COOKIE_SECURE else ""
SESSION_COOKIE_NAME = f"{_prefix}session"
GUEST_COOKIE_NAME = f"{_prefix}guest"
CHANGE_COOKIE_NAME = f"{_prefix}account-change"
UNVERIFIED_COOKIE_NAME = f"{_prefix}unverified-guests"

AUTHENTICATION_BACKENDS = ["allauth.account.auth_backends.AuthenticationBackend"]
LOGIN_REDIRECT_URL = "/"
ACCOUNT_LOGIN_METHODS = {"email"}
ACCOUNT_SIGNUP_FIELDS = ["email*"]
# Otherwise each sign-up with a provider would scan all users, to compare their names in any case.
ACCOUNT_PRESERVE_USERNAME_CASING = False
ACCOUNT_LOGIN_BY_CODE_ENABLED = True
ACCOUNT_EMAIL_VERIFICATION = "mandatory"
ACCOUNT_EMAIL_VERIFICATION_BY_CODE_ENABLED = True
ACCOUNT_EMAIL_SUBJECT_PREFIX = ""
ACCOUNT_ADAPTER = "nuntwist.accounts.codes.AccountAdapter"
ACCOUNT_FORMS = {"request_login_code": "nuntwist.accounts.codes.AddressForm"}
# A sign-in code is valid for 15 minutes, because greylisting can delay a first e-mail by five to
# ten. If you change this number, change it in the templates too.
ACCOUNT_LOGIN_BY_CODE_TIMEOUT = 15 * 60
ACCOUNT_LOGIN_TIMEOUT = ACCOUNT_LOGIN_BY_CODE_TIMEOUT
# Disable this redirect, because it would prevent a user who is waiting for a sign-in code from
# requesting another one.
ACCOUNT_AUTHENTICATED_LOGIN_REDIRECTS = False
# The module ``guards`` enforces the limits instead. With django-allauth's limits, an attacker could
# lock out an e-mail address.
ACCOUNT_RATE_LIMITS = False
ACCOUNT_REAUTHENTICATION_METHODS = {"code"}
ACCOUNT_SESSION_REMEMBER = True
# PBKDF2 needs almost no memory, and other threads run meanwhile.
PASSWORD_HASHERS = ["nuntwist.accounts.passwords.PasswordHasher"]
AUTH_PASSWORD_VALIDATORS = [
    {"NAME": f"django.contrib.auth.password_validation.{name}Validator"}
    for name in ("UserAttributeSimilarity", "MinimumLength", "CommonPassword", "NumericPassword")
]

SOCIALACCOUNT_ADAPTER = "nuntwist.accounts.sign_in.ProviderAdapter"
SOCIALACCOUNT_PROVIDERS: dict[str, dict[str, object]] = {}
for _name, _client in CONFIG.clients.items():
    INSTALLED_APPS.append(f"allauth.socialaccount.providers.{_name}")
    SOCIALACCOUNT_PROVIDERS[_name] = {
        "APP": _client,
        "OAUTH_PKCE_ENABLED": True,
        "provider_class": f"nuntwist.accounts.providers.{PROVIDER_NAMES[_name]}",
    }
if CONFIG.github_url:
    SOCIALACCOUNT_PROVIDERS["github"]["GITHUB_URL"] = CONFIG.github_url

# Django puts the machine's name into EHLO and Message-ID. That is often "localhost" or the id of a
# container, which mail servers refuse or count as spam.
DNS_NAME._fqdn = config.ehlo_name(CONFIG.host)
DEFAULT_FROM_EMAIL = CONFIG.sender
if _mail := CONFIG.mail:
    _smtp_options = {
        "host": _mail.hostname,
        "port": _mail.port or config.MAIL_PORTS[_mail.scheme],
        "username": unquote(_mail.username or ""),
        "password": unquote(_mail.password or ""),
        "use_ssl": _mail.scheme == "smtps",
        "use_tls": _mail.scheme == "smtp+starttls",
        "timeout": 10,
    }
    MAILERS = {
        "default": {"BACKEND": "nuntwist.accounts.smtp.SmtpBackend", "OPTIONS": _smtp_options}
    }
