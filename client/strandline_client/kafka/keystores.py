"""Converts the keystores and truststores of Java clients (PEM, PKCS12 and JKS) to the PEM text that librdkafka takes.

A *truststore* has the certificates with which a client verifies brokers. A *keystore* has the client's own private key
and its certificate *chain*, which leads from the key's certificate to its issuers. `kafka.settings` calls
`read_truststore` and `read_keystore` when a properties file names such stores. The `cryptography` package reads PKCS12,
but not Java's own format JKS, so this module parses JKS itself.

The content decides the format, as in Java, where the default type JKS also opens PKCS12 files. Keys stay in memory.
"""

import base64
import hashlib
import hmac
import io
import re
import struct
import textwrap
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import pkcs12

_PEM_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----", re.DOTALL)
_JKS_MAGIC: Final = bytes.fromhex("feedfeed")
_JCEKS_MAGIC: Final = bytes.fromhex("cececece")
_JKS_DIGEST_SALT: Final = b"Mighty Aphrodite"
"""The fixed text that Java includes in a JKS file's integrity digest."""
_JKS_KEY_ALGORITHM: Final = bytes.fromhex("060a2b060104012a02110101")  # OID 1.3.6.1.4.1.42.2.17.1.1
_JKS_KEY_ENTRY: Final = 1
"""The tag of an entry with a private key. Any other entry is a trusted certificate."""
_SHA1_BYTES: Final = 20
# OpenSSL's trust settings, which follow the certificate: SEQUENCE { SEQUENCE { id-kp-serverAuth } }.
_TRUSTED_FOR_SERVERS: Final = bytes.fromhex("300c300a06082b06010505070301")


class _Store(NamedTuple):
    """A private key with its certificate chain, and the certificates that the store trusts. Certificates are DER."""

    key: PrivateKeyTypes | None
    chain: list[bytes]
    trusted: list[bytes]


class _JksKeyEntry(NamedTuple):
    """An encrypted private key of a JKS file, with its certificate chain."""

    protected_key: bytes
    chain: list[bytes]


def read_truststore(data: bytes, password: str | None) -> str:
    """Return the certificates of a truststore. Raises ValueError, whose text is for the user."""
    trusted = _open(data, password, None, with_key=False).trusted
    if not trusted:
        raise ValueError("contains no certificate")
    return "".join(_pem("CERTIFICATE", certificate) for certificate in trusted)


def read_keystore(data: bytes, password: str | None, key_password: str | None) -> tuple[str, str] | None:
    """Return the certificate chain and the unencrypted key, or None if the store has no key. Raises ValueError."""
    key, chain, _ = _open(data, password, key_password or password, with_key=True)
    if key is None:
        return None
    if not chain:
        raise ValueError("contains no certificate for its private key")
    encoded = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return "".join(_pem("CERTIFICATE", certificate) for certificate in chain), encoded.decode()


def as_trust_anchors(pem: str) -> str:
    """Return PEM text in which each certificate is marked as trusted for the verification of servers.

    A *trust anchor* is a certificate at which the verification of a chain may end. Java accepts every certificate of a
    truststore as an anchor. Without the mark, OpenSSL accepts only a self-signed one, so trusting an intermediate CA
    would fail.
    """

    def marked(block: re.Match[str]) -> str:
        if block[1] != "CERTIFICATE":
            return block[0]
        return _pem("TRUSTED CERTIFICATE", base64.b64decode(block[2]) + _TRUSTED_FOR_SERVERS)

    return _PEM_BLOCK.sub(marked, pem)


def _pem(label: str, der: bytes) -> str:
    return f"-----BEGIN {label}-----\n{textwrap.fill(base64.b64encode(der).decode(), 64)}\n-----END {label}-----\n"


def _open(data: bytes, password: str | None, key_password: str | None, *, with_key: bool) -> _Store:
    """Detect the format of a store and read it. Raises ValueError.

    `password` protects the store as a whole, and `key_password` protects the private key in a JKS or PEM store.
    `with_key` is False for a truststore. The key of a JKS or PEM store is then not decrypted, so it needs no password.
    """
    try:
        if data.startswith(_JKS_MAGIC):
            return _open_jks(data, password, key_password, with_key=with_key)
        if data.startswith(_JCEKS_MAGIC):
            raise ValueError(
                "is a JCEKS store; convert it with: keytool -importkeystore -deststoretype PKCS12"
            )
        if b"-----BEGIN " in data:
            return _open_pem(data.decode("latin-1"), key_password, with_key=with_key)
        return _open_pkcs12(data, password)
    except struct.error, IndexError:
        raise ValueError("is truncated or damaged") from None
    except UnsupportedAlgorithm as error:
        raise ValueError(f"uses an unsupported algorithm: {error}") from None


def _open_pem(text: str, key_password: str | None, *, with_key: bool) -> _Store:
    # Continuation lines of a properties file remove the line breaks, which `b64decode` does not need.
    blocks = [(label, base64.b64decode(body)) for label, body in _PEM_BLOCK.findall(text)]
    certificates = [der for label, der in blocks if label == "CERTIFICATE"]
    keys = [(label, der) for label, der in blocks if label.endswith("PRIVATE KEY")]
    if not with_key:
        return _Store(None, [], certificates)
    if not keys:
        raise ValueError("contains no private key")
    label, der = keys[0]
    secret = key_password.encode() if key_password and label.startswith("ENCRYPTED") else None
    try:
        return _Store(serialization.load_der_private_key(der, secret), certificates, [])
    except TypeError, ValueError:
        raise ValueError("has a private key that cannot be read; check ssl.key.password") from None


def _open_pkcs12(data: bytes, password: str | None) -> _Store:
    try:
        key, key_certificate, others = pkcs12.load_key_and_certificates(
            data, password.encode() if password else None
        )
    except ValueError:
        raise ValueError("is not a PEM, JKS or PKCS12 store, or its password is wrong") from None
    # The other certificates are an unordered list, so build the chain by following each certificate to its issuer. An
    # issuer is removed once it is used, which ends the loop at a self-signed certificate.
    chain: list[x509.Certificate] = []
    issuers = {certificate.subject: certificate for certificate in others}
    link = key_certificate
    while link is not None:
        chain.append(link)
        link = issuers.pop(link.issuer, None)
    # Of a key's chain, Java trusts only the first certificate.
    trusted = chain[:1]
    for certificate in others:
        # A certificate that occurs more often than the chain uses it is also an entry of its own.
        if others.count(certificate) > chain.count(certificate):
            trusted.append(certificate)
    der = serialization.Encoding.DER
    return _Store(
        key,
        [certificate.public_bytes(der) for certificate in chain],
        [certificate.public_bytes(der) for certificate in trusted],
    )


def _open_jks(data: bytes, password: str | None, key_password: str | None, *, with_key: bool) -> _Store:
    """Read a JKS file. As in Java, its integrity is checked only if there is a password."""
    body, digest = data[:-_SHA1_BYTES], data[-_SHA1_BYTES:]
    if password:
        expected_digest = _sha1(password.encode("utf-16-be") + _JKS_DIGEST_SALT + body)
        if not hmac.compare_digest(expected_digest, digest):
            raise ValueError("is damaged, or its password is wrong")
    stream = io.BytesIO(body)

    def read_number(code: str) -> int:
        return int(struct.unpack(code, stream.read(struct.calcsize(code)))[0])

    def read_bytes(length_code: str) -> bytes:
        return stream.read(read_number(length_code))

    def read_certificate() -> bytes:
        if version > 1:
            read_bytes(">H")  # the type, X.509
        return read_bytes(">I")

    read_number(">I")  # the magic number
    version = read_number(">I")
    entry_count = read_number(">I")
    keys: list[_JksKeyEntry] = []
    trusted: list[bytes] = []
    for _ in range(entry_count):
        kind = read_number(">I")
        read_bytes(">H")  # the alias
        read_number(">Q")  # the creation time
        if kind == _JKS_KEY_ENTRY:
            protected_key = read_bytes(">I")
            chain_length = read_number(">I")
            chain = [read_certificate() for _ in range(chain_length)]
            keys.append(_JksKeyEntry(protected_key, chain))
            trusted += chain[:1]  # Of a key's chain, Java trusts only the first certificate.
        else:
            trusted.append(read_certificate())
    if not with_key or not keys:
        return _Store(None, [], trusted)
    if len(keys) > 1:
        raise ValueError(
            f"has {len(keys)} private keys; export one with: keytool -importkeystore -srcalias ALIAS"
        )
    (entry,) = keys
    return _Store(_jks_key(entry.protected_key, key_password or ""), entry.chain, trusted)


def _jks_key(protected: bytes, password: str) -> PrivateKeyTypes:
    """Decrypt a JKS key: a salt, the key XORed with a chain of SHA-1 digests, and a checksum."""
    # The algorithm identifier is followed by an optional NULL and an OCTET STRING that extends to the end.
    octets = protected.partition(_JKS_KEY_ALGORITHM)[2].removeprefix(b"\x05\x00")
    # The tag is followed by a length byte. If its high bit is set, the other bits count further length bytes.
    extra_length_bytes = octets[1] & 0x7F if octets[1] & 0x80 else 0
    content = octets[2 + extra_length_bytes :]
    salt = content[:_SHA1_BYTES]
    encrypted = content[_SHA1_BYTES:-_SHA1_BYTES]
    checksum = content[-_SHA1_BYTES:]
    secret = password.encode("utf-16-be")
    keystream = b""
    digest = salt
    while len(keystream) < len(encrypted):
        digest = _sha1(secret + digest)
        keystream += digest
    der = bytes(byte ^ mask for byte, mask in zip(encrypted, keystream, strict=False))
    if not hmac.compare_digest(_sha1(secret + der), checksum):
        raise ValueError("has a private key that cannot be decrypted; check ssl.key.password")
    return serialization.load_der_private_key(der, None)


def _sha1(data: bytes) -> bytes:
    return hashlib.sha1(data).digest()  # noqa: S324 - the JKS format prescribes it
