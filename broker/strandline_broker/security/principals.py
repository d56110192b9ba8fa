r"""Derives a client's principal from its TLS certificate. This module does no I/O.

The *principal* is the name by which ACLs and quotas refer to a client, such as `User:CN=alice`. It is built from the
certificate's subject, but programs write the same subject in different ways. Each such way is called a *spelling* here,
and a rule applies to the client if it uses one of the accepted spellings.

Kafka's principal is the subject as Java's `X500Principal.getName()` writes it (RFC 2253). Attributes without a keyword
in that RFC appear as OID and hex, and `=` and `#` are escaped:

    CN=a\=b,1.2.840.113549.1.9.1=#1603614062    Java's spelling, which is the principal
    CN=a=b,emailAddress=a@b                     OpenSSL's attribute names, as in ACLs of earlier Strandline versions

Both spellings escape every separator, so each identifies one subject and a rule may use either.

Java 17.0.15 also decodes BMPString and TeletexString values as if they were UTF-8. For text outside ASCII, this can yield
the name of another subject: the BMPString U+6162 reads as `ab`. Such a spelling matches Deny rules only.
"""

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
_LONG_LENGTH: Final = 0x80
"""A length byte above this value counts the bytes that hold the real length. The value itself means "indefinite"."""


class CertificatePrincipal(str):
    """A principal in Java's spelling, which also carries its other spellings and can be used as a plain string.

    `spellings` holds the names that match in every rule. `deny_spellings` holds the same names, and also the one that
    Java may have decoded wrongly. That name could belong to another subject, so it may deny access but never grant it.
    """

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
    """Return the principal of a client that has presented the DER-encoded `certificate`.

    `described` is the same certificate as the `ssl` module reports it. It is empty or None unless `ssl` has verified
    the certificate, and the client is then anonymous. Raises ValueError if the subject is malformed.
    """
    if not described:
        return ANONYMOUS
    subject = _subject(certificate)
    principal = CertificatePrincipal(_java_name(subject))
    names = [str(principal), *_openssl_names(described.get("subject", ()))]
    misdecoded = _java_name(subject, encoding="utf-8")
    if principal.isascii():
        # Only text outside ASCII can be misread as another subject, so this spelling is safe in every rule.
        names.append(misdecoded)
    principal.spellings = tuple(dict.fromkeys(names))
    principal.deny_spellings = tuple(dict.fromkeys((*names, misdecoded)))
    return principal


class _Element(NamedTuple):
    """An ASN.1 element. `encoded` includes tag and length."""

    tag: int
    content: bytes
    encoded: bytes


class _Attribute(NamedTuple):
    """One attribute of a subject, such as its common name. `oid` is the attribute's type in dotted form."""

    oid: str
    value: _Element


_Subject = list[list[_Attribute]]
"""A subject is a list of relative distinguished names, and each of those is a list of attributes."""


def _elements(data: bytes) -> Iterator[_Element]:
    """Yield the consecutive DER elements in `data`. Each is a tag byte, a length and the content. Raises ValueError."""
    start = 0
    while start < len(data):
        tag, length_byte = data[start : start + 2]
        header_end = start + 2
        if length_byte == _LONG_LENGTH:
            raise ValueError("the certificate is not in DER encoding")
        if length_byte > _LONG_LENGTH:
            content_start = header_end + length_byte - _LONG_LENGTH
            length = int.from_bytes(data[header_end:content_start])
        else:
            content_start = header_end
            length = length_byte
        end = content_start + length
        if end > len(data):
            raise ValueError("the certificate is truncated")
        yield _Element(tag, data[content_start:end], data[start:end])
        start = end


def _subject(certificate: bytes) -> _Subject:
    """Return the subject, with its parts in the order of the certificate (RFC 5280, section 4.1)."""
    (outer,) = _elements(certificate)
    signed_part, *_ = _elements(outer.content)
    # The version is optional. Without it, the other fields have fixed positions.
    fields = (field for field in _elements(signed_part.content) if field.tag != _EXPLICIT_VERSION_TAG)
    _serial, _algorithm, _issuer, _validity, subject, *_ = fields
    return [_attributes(relative_name) for relative_name in _elements(subject.content)]


def _attributes(relative_name: _Element) -> list[_Attribute]:
    attributes = []
    for attribute in _elements(relative_name.content):
        oid, value = _elements(attribute.content)
        attributes.append(_Attribute(_dotted(oid.content), value))
    return attributes


def _dotted(oid: bytes) -> str:
    """Return an object identifier in dotted form, such as `2.5.4.3`. Its numbers are called arcs."""
    arcs = []
    arc = 0
    for byte in oid:
        # Each byte holds seven bits of an arc. The high bit is clear in the arc's last byte.
        arc = (arc << 7) | (byte & 0x7F)
        if byte < 0x80:
            arcs.append(arc)
            arc = 0
    # The first two arcs are encoded as one number, 40 * first + second. The first arc is at most 2.
    combined, *other_arcs = arcs
    first = min(combined // 40, 2)
    second = combined - 40 * first
    return ".".join(map(str, (first, second, *other_arcs)))


def _java_name(subject: _Subject, encoding: str | None = None) -> str:
    """Return the RFC 2253 name. `encoding` overrides the encoding of each string type, and replaces invalid bytes."""
    relative_names = []
    for attributes in reversed(subject):
        pairs = [_java_attribute(attribute, encoding) for attribute in attributes]
        relative_names.append("+".join(pairs))
    return "User:" + ",".join(relative_names)


def _java_attribute(attribute: _Attribute, encoding: str | None) -> str:
    """Return `keyword=text`. The value is written in hex if the attribute has no keyword or is not a string."""
    value = attribute.value
    keyword = _KEYWORD_BY_OID.get(attribute.oid)
    if keyword is None:
        return f"{attribute.oid}=#{value.encoded.hex()}"
    if value.tag not in _ENCODINGS:
        return f"{keyword}=#{value.encoded.hex()}"
    if encoding is None:
        text = value.content.decode(_ENCODINGS[value.tag], "strict")
    else:
        text = value.content.decode(encoding, "replace")
    return f"{keyword}={_java_escaped(text)}"


def _java_escaped(text: str) -> str:
    """Escape the special characters, and the spaces and carriage returns at both ends."""
    text = text.translate(_JAVA_ESCAPES)
    inner_start = len(text) - len(text.lstrip(" \r"))
    inner_end = len(text.rstrip(" \r"))
    return "".join(
        char if inner_start <= index < inner_end else f"\\{char}" for index, char in enumerate(text)
    )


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
    """Escape the special characters, a trailing space, and a leading space or `#`."""
    escaped = "".join("\\" + char if char in ',+"\\<>;' else char for char in value)
    if escaped.endswith(" "):
        escaped = escaped[:-1] + "\\ "
    if escaped.startswith((" ", "#")):
        escaped = "\\" + escaped
    return escaped
