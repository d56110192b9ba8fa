r"""The principal of a client certificate, and the other spellings by which ACLs and quotas may name it. Pure.

Kafka's principal is the subject as Java's `X500Principal.getName()` writes it (RFC 2253). Attributes without a keyword
in that RFC appear as OID and hex, and `=` and `#` are escaped:

    CN=a\=b,1.2.840.113549.1.9.1=#1603614062    Java's spelling, which is the principal
    CN=a=b,emailAddress=a@b                     OpenSSL's attribute names, as in ACLs of earlier Strandline versions

Both spellings escape every separator, so each identifies one subject and a rule may use either.

Java 17.0.15 also decodes BMPString and TeletexString values as if they were UTF-8. For text outside ASCII, this can yield
the name of another subject: the BMPString U+6162 reads as `ab`. Such a spelling matches Deny rules only.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

ANONYMOUS: Final = "User:ANONYMOUS"

# RFC 2253, section 2.3: OID, keyword, and the name that OpenSSL reports.
_ATTRIBUTES: Final = (
    ("2.5.4.3", "CN", "commonName"),
    ("2.5.4.6", "C", "countryName"),
    ("2.5.4.7", "L", "localityName"),
    ("2.5.4.8", "ST", "stateOrProvinceName"),
    ("2.5.4.9", "STREET", "streetAddress"),
    ("2.5.4.10", "O", "organizationName"),
    ("2.5.4.11", "OU", "organizationalUnitName"),
    ("0.9.2342.19200300.100.1.1", "UID", "userId"),
    ("0.9.2342.19200300.100.1.25", "DC", "domainComponent"),
)
_KEYWORD_BY_OID: Final = {oid: keyword for oid, keyword, _ in _ATTRIBUTES}
_KEYWORD_BY_OPENSSL_NAME: Final = {name: keyword for _, keyword, name in _ATTRIBUTES}
# The ASN.1 types that Java writes as text, by tag: UTF8, Printable, Teletex, IA5, General and BMP strings.
_ENCODINGS: Final = {12: "utf-8", 19: "latin-1", 20: "latin-1", 22: "latin-1", 27: "latin-1", 30: "utf-16-be"}
_JAVA_ESCAPES: Final = {ord(char): f"\\{char}" for char in ',=+<>#;"\\'} | {0: "\\00"}
_EXPLICIT_VERSION_TAG: Final = 0xA0


class CertificatePrincipal(str):
    """A principal in Java's spelling. `spellings` match in every rule; `deny_spellings` are a superset for Deny rules."""

    __slots__ = ("deny_spellings", "spellings")

    spellings: tuple[str, ...]
    deny_spellings: tuple[str, ...]


def spellings(principal: str) -> tuple[str, ...]:
    """Return the names by which ACLs, super users and quotas may refer to a principal, its own name first."""
    return principal.spellings if isinstance(principal, CertificatePrincipal) else (principal,)


def deny_spellings(principal: str) -> tuple[str, ...]:
    """Return the names by which Deny rules may refer to a principal."""
    return principal.deny_spellings if isinstance(principal, CertificatePrincipal) else (principal,)


def principal_of(certificate: bytes, described: Mapping[str, Any] | None) -> str:
    """Return the principal of a DER certificate, which `ssl` describes as `described` if it has verified it.

    Raises ValueError if the subject is malformed.
    """
    if not described:
        return ANONYMOUS
    subject = _subject(certificate)
    principal = CertificatePrincipal(_java_name(subject))
    names = [str(principal), *_openssl_names(described.get("subject", ()))]
    misdecoded = _java_name(subject, encoding="utf-8")
    if principal.isascii():
        names.append(misdecoded)
    principal.spellings = tuple(dict.fromkeys(names))
    principal.deny_spellings = tuple(dict.fromkeys((*names, misdecoded)))
    return principal


class _Element(NamedTuple):
    """An ASN.1 element. `encoded` includes tag and length."""

    tag: int
    content: bytes
    encoded: bytes


_Subject = list[list[tuple[str, _Element]]]


def _elements(data: bytes) -> Iterator[_Element]:
    start = 0
    while start < len(data):
        tag, length = data[start : start + 2]
        content = start + 2
        if length == 0x80:
            raise ValueError("the certificate is not in DER encoding")
        if length > 0x80:
            content += length - 0x80
            length = int.from_bytes(data[start + 2 : content])
        end = content + length
        if end > len(data):
            raise ValueError("the certificate is truncated")
        yield _Element(tag, data[content:end], data[start:end])
        start = end


def _subject(certificate: bytes) -> _Subject:
    """Return the relative distinguished names as (OID, value) pairs, in the order of the certificate (RFC 5280, 4.1)."""
    (outer,) = _elements(certificate)
    signed, *_ = _elements(outer.content)
    fields = (field for field in _elements(signed.content) if field.tag != _EXPLICIT_VERSION_TAG)
    _serial, _algorithm, _issuer, _validity, subject, *_ = fields
    names = []
    for relative_name in _elements(subject.content):
        pairs = (_elements(attribute.content) for attribute in _elements(relative_name.content))
        names.append([(_dotted(oid.content), value) for oid, value in pairs])
    return names


def _dotted(oid: bytes) -> str:
    arcs, arc = [], 0
    for byte in oid:
        arc = arc << 7 | byte & 0x7F
        if byte < 0x80:
            arcs.append(arc)
            arc = 0
    combined, *rest = arcs
    root = min(combined // 40, 2)
    return ".".join(map(str, (root, combined - 40 * root, *rest)))


def _java_name(subject: _Subject, encoding: str | None = None) -> str:
    """Return the RFC 2253 name. `encoding` overrides the encoding of each string type, and replaces invalid bytes."""

    def attribute(oid: str, value: _Element) -> str:
        keyword = _KEYWORD_BY_OID.get(oid)
        if keyword is None or value.tag not in _ENCODINGS:
            return f"{keyword or oid}=#{value.encoded.hex()}"
        text = value.content.decode(encoding or _ENCODINGS[value.tag], "replace" if encoding else "strict")
        return f"{keyword}={_java_escaped(text)}"

    return "User:" + ",".join("+".join(attribute(*pair) for pair in name) for name in reversed(subject))


def _java_escaped(text: str) -> str:
    text = text.translate(_JAVA_ESCAPES)
    start, end = len(text) - len(text.lstrip(" \r")), len(text.rstrip(" \r"))
    return "".join(char if start <= at < end else f"\\{char}" for at, char in enumerate(text))


def _openssl_names(subject: Sequence[Sequence[tuple[str, object]]]) -> list[str]:
    """Return the spelling with OpenSSL's attribute names, or nothing if a value is not text."""
    names = []
    for relative_name in reversed(subject):
        pairs = []
        for name, value in relative_name:
            if not isinstance(value, str):
                return []
            pairs.append(f"{_KEYWORD_BY_OPENSSL_NAME.get(name, name)}={_rfc4514_escaped(value)}")
        names.append("+".join(pairs))
    return ["User:" + ",".join(names)]


def _rfc4514_escaped(value: str) -> str:
    escaped = "".join("\\" + char if char in ',+"\\<>;' else char for char in value)
    if escaped.endswith(" "):
        escaped = escaped[:-1] + "\\ "
    return "\\" + escaped if escaped[:1] in (" ", "#") else escaped
