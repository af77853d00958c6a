"""A certificate authority that issues TLS certificates for tests."""

import datetime
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_PEM = serialization.Encoding.PEM
_FORM = serialization.PrivateFormat.PKCS8
DAY = datetime.timedelta(days=1)
_USES = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
}
_SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


class Authority:
    """A certificate authority that issues certificates for 127.0.0.1.

    :param place: a directory that will contain only the CA certificate, ``ca.pem``.
    :param ends: when the CA certificate expires, relative to now.
    :param has_key_usage: False omits that extension, as a plain ``openssl req -x509`` does.
    :param parent: the authority that signs this one; None for a root.
    """

    def __init__(
        self,
        place: Path,
        name: str = "authority",
        ends: datetime.timedelta = DAY,
        has_key_usage: bool = True,
        parent: Authority | None = None,
    ) -> None:
        place.mkdir(parents=True, exist_ok=True)
        self.directory = place
        self.file = place / "ca.pem"
        self._name = _named(name)
        self._key = ec.generate_private_key(ec.SECP256R1())
        signer = parent or self
        own = signer._builder(self._name, self._key, ends=ends)
        own = own.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        if has_key_usage:
            own = own.add_extension(_SIGNS_CERTIFICATES, critical=True)
        self.file.write_bytes(own.sign(signer._key, hashes.SHA256()).public_bytes(_PEM))

    def _builder(
        self,
        name: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        begins: datetime.timedelta = -DAY,
        ends: datetime.timedelta = DAY,
    ) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC)
        # The default SSL context rejects certificates that lack the authority
        # and subject key identifiers, which RFC 5280 requires.
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        subject = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        return (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + begins)
            .not_valid_after(now + ends)
            .add_extension(issuer, critical=False)
            .add_extension(subject, critical=False)
        )

    def issue(
        self,
        place: Path,
        begins: datetime.timedelta = -DAY,
        ends: datetime.timedelta = DAY,
        use: str = "",
    ) -> tuple[Path, Path]:
        """Issue a certificate, and write it and its key into the directory ``place``.

        :param begins: the start of the validity period, relative to now; ``ends`` is its end.
        :param use: the only permitted extended key usage; empty permits any.
        :return: the paths of the key and of the certificate.
        """
        place.mkdir(parents=True, exist_ok=True)
        key = ec.generate_private_key(ec.SECP256R1())
        here = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
        one = self._builder(_named("node"), key, begins, ends).add_extension(
            x509.SubjectAlternativeName([here]), critical=False
        )
        if use:
            allowed = x509.ExtendedKeyUsage([_USES[use]])
            one = one.add_extension(allowed, critical=False)
        files = place / "key.pem", place / "cert.pem"
        files[0].write_bytes(key.private_bytes(_PEM, _FORM, serialization.NoEncryption()))
        files[1].write_bytes(one.sign(self._key, hashes.SHA256()).public_bytes(_PEM))
        return files
