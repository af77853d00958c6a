"""Who may create an account: the value of ``ACCOUNTS_SIGN_UP``.

The setting never affects an existing account. The modules ``codes`` and ``sign_in`` enforce it.
This module does not import Django.
"""

import re
from dataclasses import dataclass

from nuntwist.accounts.addresses import ascii_domain, normalized

_LABEL = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
# A domain needs a dot, so that a misspelt "closed" is not taken for one. Its last label begins with
# a letter, which excludes IP addresses.
_DOMAIN = re.compile(rf"({_LABEL}\.)+(?=[a-z].){_LABEL}")


@dataclass(frozen=True)
class SignUpPolicy:
    """Says which e-mail addresses may sign up.

    :ivar is_open: whether every address may sign up.
    :ivar domains: the allowed domains in lower case, if sign-up is not open.
    """

    is_open: bool = False
    domains: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> SignUpPolicy:
        """Return the policy for ``open``, ``closed``, or domains that are separated by commas.

        :raises ValueError: the text is none of these. The message names the invalid part.
        """
        if text in ("open", "closed"):
            return cls(is_open=text == "open")
        domains = [domain.strip() for domain in text.split(",")]
        for domain in domains:
            if not _DOMAIN.fullmatch(ascii_domain(normalized(domain)) or ""):
                raise ValueError(f"{domain!r} is not a domain")
        return cls(domains=tuple(normalized(domain) for domain in domains))

    @property
    def is_closed(self) -> bool:
        """Whether nobody may sign up."""
        return not self.is_open and not self.domains

    @property
    def restriction(self) -> str:
        """The sentence that tells a visitor who may sign up; empty if everybody may."""
        if self.is_open:
            return ""
        if self.is_closed:
            return "Sign-up is by invitation only."
        return f"Only addresses at {' or '.join(self.domains)} can sign up."

    def lists(self, domain: str) -> bool:
        """Whether a lower-case domain is exactly one of ``domains``, in Unicode or Punycode."""
        return ascii_domain(domain) in map(ascii_domain, self.domains)
