"""A certificate authority (CA) that signs the TLS certificates of a Cluster's listeners.

This module has the cryptography, and does no I/O. `certificates` decides when a CA or a certificate is needed:

    authority = Authority.load(create_authority(now), now)
    files = authority.issue([alternative_name("kafka.example.com")], now, timedelta(days=365))

A CA and a server certificate are both stored as the three PEM files of a TLS Secret, as cert-manager writes them:

- `tls.crt` has the *chain*: the certificate, then the CA that signed it, then the CA that signed that one, and so on.
- `tls.key` has the private key of the first certificate in the chain.
- `ca.crt` has the *roots* that clients should trust. A root is a CA certificate that is its own issuer.

An administrator can supply these files, so they are validated when they are loaded.
"""

import functools
import ipaddress
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

CHAIN_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
ROOTS_FILE: Final = "ca.crt"
CA_LIFETIME: Final = timedelta(days=3650)
# A certificate is valid from shortly before it is issued, so that a client with a slow clock accepts it. The margin is
# a tenth of the lifetime, up to this limit.
_MAX_BACKDATING: Final = timedelta(hours=1)

# The decoded data of a TLS Secret, by file name.
type Files = Mapping[str, bytes]
type PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class UnusableCertificateError(ValueError):
    """The files of a Secret cannot be used. The message has the cause, and never quotes a file."""


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA that can sign certificates."""

    key: PrivateKey
    chain: Sequence[x509.Certificate]
    """The certificate of `key`, followed by its issuers. The last one is a root."""
    trusted: Sequence[x509.Certificate]
    """The roots that clients should trust. Besides the root of `chain`, there is another while a CA is being replaced."""

    @classmethod
    def load(cls, files: Files, now: datetime) -> Authority:
        """Load a CA from the files of its Secret.

        Raises UnusableCertificateError if clients would reject what this CA signs: the certificate is not that of a CA,
        its chain does not end in a trusted root, or a certificate of the chain is not valid at `now`.
        """
        key, certificates = load_key_pair(files)
        if not _may_sign(certificates[0]):
            raise UnusableCertificateError(f"{CHAIN_FILE} lacks CA:TRUE or the key usage keyCertSign")
        # `ca.crt` is optional. Without it, the root must be in `tls.crt`.
        trusted = _load_certificates(files, ROOTS_FILE) if files.get(ROOTS_FILE) else certificates
        chain = _chain_to_root(certificates[0], [*certificates, *trusted])
        root = chain[-1]
        if root not in trusted or not _is_root(root):
            raise UnusableCertificateError(f"{ROOTS_FILE} lacks the root certificate of {CHAIN_FILE}")
        for certificate in chain:
            start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
            if not start <= now < end:
                raise UnusableCertificateError(
                    f"{certificate.subject.rfc4514_string()} is valid only from {start:%FT%TZ} to {end:%FT%TZ}"
                )
        return cls(key, chain, trusted)

    @property
    def expiry(self) -> datetime:
        """The earliest expiry in the chain. From then on, clients reject every certificate that this CA has signed."""
        return min(certificate.not_valid_after_utc for certificate in self.chain)

    @property
    def trusted_pem(self) -> bytes:
        """The content of `ca.crt` for clients.

        It is encoded from the parsed certificates instead of being copied from the Secret. A private key that an
        administrator has left in the same file is therefore never published.
        """
        return _encode_certificates(self.trusted)

    def trusts(self, root: x509.Certificate) -> bool:
        """Return whether `trusted` has this root. A root that was renewed with the same name and key counts."""
        return any(
            (trusted.subject, trusted.public_key()) == (root.subject, root.public_key())
            for trusted in self.trusted
        )

    def issue(self, names: Iterable[x509.GeneralName], now: datetime, lifetime: timedelta) -> Files:
        """Return the files of a listener's Secret, with a new key and a certificate for `names`.

        The certificate can identify only a server, not a client. Its `lifetime` is shortened if the CA expires sooner.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            _unsigned_certificate(key, now, min(lifetime, self.expiry - now), is_ca=False)
            .subject_name(_common_name("Strandline broker"))
            .issuer_name(self.chain[0].subject)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(self._key_identifier(), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        # The chain includes the root, so that brokers report its expiry too.
        chain = _encode_certificates([certificate, *self.chain])
        return {CHAIN_FILE: chain, KEY_FILE: _encode_key(key), ROOTS_FILE: self.trusted_pem}

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Return the extension by which clients find this CA as the issuer of a certificate.

        The value must equal the identifier in the CA's own certificate. Tools compute that identifier in different
        ways, so it is copied from there. It is computed from the key only if the CA's certificate has none.
        """
        for extension in self.chain[0].extensions:
            if isinstance(extension.value, x509.SubjectKeyIdentifier):
                return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(extension.value)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())


def create_authority(now: datetime, lifetime: timedelta = CA_LIFETIME) -> Files:
    """Return the files of a new root CA. Its name is unique, because a client may trust several of them."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _common_name(f"Strandline CA {secrets.token_hex(4)}")
    builder = _unsigned_certificate(key, now, lifetime, is_ca=True).subject_name(name).issuer_name(name)
    pem = _encode_certificates([builder.sign(key, hashes.SHA256())])
    return {CHAIN_FILE: pem, KEY_FILE: _encode_key(key), ROOTS_FILE: pem}


def load_key_pair(files: Files) -> tuple[PrivateKey, list[x509.Certificate]]:
    """Return a key and the chain that begins with its certificate. Raises UnusableCertificateError."""
    chain = _load_certificates(files, CHAIN_FILE)
    key = _load_key(files.get(KEY_FILE, b""))
    if chain[0].public_key() != key.public_key():
        raise UnusableCertificateError(f"{KEY_FILE} is not the key of the first certificate in {CHAIN_FILE}")
    return key, chain


def trust_anchor(files: Files) -> x509.Certificate | None:
    """Return the CA with which clients verify a server certificate, or None if the files do not include that CA.

    The operator uses it to warn before that CA expires. The result is the certificate nearest to the root that is both
    in the chain and in `ca.crt`. If there is no such certificate, the result is the root of the chain.
    """
    try:
        certificates = _load_certificates(files, CHAIN_FILE)
        trusted = _load_certificates(files, ROOTS_FILE) if files.get(ROOTS_FILE) else []
    except UnusableCertificateError:
        return None
    chain = _chain_to_root(certificates[0], [*certificates, *trusted])
    for certificate in reversed(chain):
        if certificate in trusted:
            return certificate
    return chain[-1] if _is_root(chain[-1]) else None


def alternative_name(host: str) -> x509.GeneralName:
    """Return the subject alternative name for a host name or an IP address."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.lower().rstrip("."))


def alternative_names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    """Return the names for which a certificate is valid."""
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            return list(extension.value)
    return []


def _unsigned_certificate(
    key: PrivateKey, now: datetime, lifetime: timedelta, *, is_ca: bool
) -> x509.CertificateBuilder:
    """Return a builder with the parts that CAs and server certificates share. The caller adds the names and signs."""
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - min(_MAX_BACKDATING, lifetime / 10))
        .not_valid_after(now + lifetime)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _may_sign(certificate: x509.Certificate) -> bool:
    """Return whether a certificate is that of a CA. The key usage is optional, but must allow signing if it is present."""
    values = [extension.value for extension in certificate.extensions]
    is_ca = any(value.ca for value in values if isinstance(value, x509.BasicConstraints))
    return is_ca and all(value.key_cert_sign for value in values if isinstance(value, x509.KeyUsage))


def _chain_to_root(start: x509.Certificate, candidates: Iterable[x509.Certificate]) -> list[x509.Certificate]:
    """Return `start` followed by its issuers among `candidates`. The chain ends early if an issuer is missing.

    A CA that was renewed with the same key can be among the candidates twice. The copy that expires last is chosen.
    """
    newest_first = sorted(candidates, key=lambda certificate: certificate.not_valid_after_utc, reverse=True)
    chain = [start]
    while not _is_root(chain[-1]):
        issuers = [
            issuer for issuer in newest_first if issuer not in chain and _has_signed(issuer, chain[-1])
        ]
        if not issuers:
            break
        chain.append(issuers[0])
    return chain


def _is_root(certificate: x509.Certificate) -> bool:
    return certificate.issuer == certificate.subject


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _load_certificates(files: Files, name: str) -> list[x509.Certificate]:
    try:
        certificates = x509.load_pem_x509_certificates(files.get(name, b""))
        # The library parses these parts at their first use. Use them now, so that a malformed part fails here.
        for certificate in certificates:
            _ = certificate.extensions, certificate.subject, certificate.issuer, certificate.public_key()
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension:
        raise UnusableCertificateError(f"{name} is missing, or is not a valid PEM certificate") from None
    return certificates


@functools.lru_cache(maxsize=256)
def _load_key(pem: bytes) -> PrivateKey:
    """Parse a private key. The result is cached, because validating an RSA key is too slow for every reconciliation."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise UnusableCertificateError(f"{KEY_FILE} is missing, encrypted, or not a PEM key") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise UnusableCertificateError(f"{KEY_FILE} is neither an RSA key nor an ECDSA key")
    return key


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _encode_certificates(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in certificates)


def _encode_key(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
