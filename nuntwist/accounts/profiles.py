"""The names and the picture that GitHub or Google reported at a user's last sign-in there."""

import re
from collections.abc import Mapping

# With these limits, both values and an e-mail address fit into the 2 KiB that a node allows for
# claims, even if JSON escapes every character of the name.
MAX_NAME = 64
MAX_PICTURE = 900
PROVIDER_NAMES = {"github": "GitHub", "google": "Google"}
_HTTPS_URL = re.compile(r"https://[\w.~:/?#@!$&*+,;=%-]+", re.ASCII)
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def profile_of(reported: Mapping[str, object]) -> dict[str, str]:
    """Return the claims ``name`` and ``picture``, as far as a provider has reported valid ones."""
    profile = {}
    name = reported.get("name") or reported.get("login")
    if isinstance(name, str) and (cleaned := _UNPRINTABLE.sub(" ", name).strip()):
        profile["name"] = cleaned[:MAX_NAME]
    picture = reported.get("picture") or reported.get("avatar_url")
    if isinstance(picture, str) and len(picture) <= MAX_PICTURE and _HTTPS_URL.fullmatch(picture):
        profile["picture"] = picture
    return profile


def login_of(uid: str, reported: Mapping[str, object]) -> str:
    """Return the unique name of a provider's user: the login at GitHub, the address at Google, or
    else the provider's id ``uid``. The display name would let an intruder pose as the owner."""
    login = reported.get("login") or reported.get("email") or uid
    return _UNPRINTABLE.sub(" ", str(login))


def provider_label(provider: str, uid: str, reported: Mapping[str, object]) -> str:
    """Return a text such as "GitHub (octocat)" for a user of ``github`` or ``google``."""
    return f"{PROVIDER_NAMES[provider]} ({login_of(uid, reported)})"
