"""Creates the context for a TLS connection that the standard library opens."""

import ssl
from os import PathLike


def client_context(ca_file: str | PathLike[str] | None = None) -> ssl.SSLContext:
    """Return a context that verifies the server's certificate chain and host name.

    Python alone also refuses an authority without the extension ``keyUsage``, which is what a plain
    ``openssl req -x509`` creates. Twisted, libpq and curl accept it, so this context does too.

    :param ca_file: the authorities to trust, in PEM format; by default those of the system.
    :raise OSError: if that file cannot be read, or has no certificate.
    """
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
