"""Certificates for the TLS tests."""

import datetime
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from strandline_broker.net.tls import TlsConfig


def _key_usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


class Authority:
    """A certificate authority that writes PEM files into a directory."""

    def __init__(
        self,
        folder: Path,
        name: str = "test authority",
        hosts: tuple[str, ...] = ("localhost",),
        parent: Authority | None = None,
        *,
        identifiers: bool = True,
    ) -> None:
        """`hosts` are the names of all servers that get a certificate. With `parent`, this is an intermediate CA.

        Without `identifiers`, certificates lack the extensions that strict verification requires.
        """
        self._identifiers = identifiers
        self._folder = folder
        self._hosts = hosts
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self._is_intermediate = parent is not None
        self.certificate = (parent or self)._sign(self._name, self._key, authority=True)
        self.ca_path = folder / f"{name}.pem"
        self.ca_path.write_bytes(self.certificate.public_bytes(serialization.Encoding.PEM))

    def _sign(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, *, authority: bool
    ) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        names = [
            *map(x509.DNSName, self._hosts),
            x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
        ]
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=1))
            .not_valid_after(now + datetime.timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
        )
        if not self._identifiers:
            return builder.sign(self._key, hashes.SHA256())
        return (
            # Python verifies strictly by default, and then requires these three extensions.
            builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
            .add_extension(_key_usage(authority=authority), critical=True)
            .sign(self._key, hashes.SHA256())
        )

    def issue(
        self,
        file_name: str,
        common_name: str,
        organization: str | None = None,
        *,
        client_ca: Path | None = None,
    ) -> TlsConfig:
        """Write (or overwrite) `file_name`.crt and .key."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = [x509.NameAttribute(NameOID.COMMON_NAME, common_name)]
        if organization is not None:
            names.insert(0, x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
        certificate = self._sign(x509.Name(names), key, authority=False)
        cert_path, key_path = self._folder / f"{file_name}.crt", self._folder / f"{file_name}.key"
        chain = self.ca_path.read_bytes() if self._is_intermediate else b""
        cert_path.write_bytes(certificate.public_bytes(serialization.Encoding.PEM) + chain)
        key_path.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        return TlsConfig(str(cert_path), str(key_path), str(client_ca) if client_ca else None)
