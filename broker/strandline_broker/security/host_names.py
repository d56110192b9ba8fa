"""Decides whether a server certificate is valid for a host name or an IP address, as Kafka's clients do.

`server.certificate_watch` uses this to warn of a listener whose clients would reject its certificate. An IP address
must be among the certificate's subject alternative names. A host name may also match a wildcard, which never spans a
dot: `*.example.com` matches `a.example.com`, but not `a.b.example.com`. This module does no I/O.

Source: RFC 6125, section 6.4.
"""

import functools
import ipaddress


@functools.lru_cache(maxsize=32)
def covers(chain_pem: bytes, host: str) -> bool | None:
    """Return whether the first certificate of a chain names `host`, or None if it cannot be parsed."""
    from cryptography import x509  # The import is slow, and only brokers with TLS need it.

    try:
        certificate = x509.load_pem_x509_certificates(chain_pem)[0]
        names: list[x509.GeneralName] = []
        for extension in certificate.extensions:
            if isinstance(extension.value, x509.SubjectAlternativeName):
                names = list(extension.value)
        common_names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return None
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        dns_names = [name.value for name in names if isinstance(name, x509.DNSName)]
        # Clients use the common name only if the certificate has no DNS name.
        patterns = dns_names or [str(name.value) for name in common_names]
        return any(_matches(pattern, host) for pattern in patterns)
    return x509.IPAddress(address) in names


def _matches(pattern: str, host: str) -> bool:
    """Compare a host with a name whose first label may contain one wildcard."""
    pattern_label, _, pattern_domain = pattern.lower().rstrip(".").partition(".")
    label, _, domain = host.lower().rstrip(".").partition(".")
    if pattern_domain != domain:
        return False
    prefix, wildcard, suffix = pattern_label.partition("*")
    if not wildcard:
        return pattern_label == label
    return label.startswith(prefix) and label.removeprefix(prefix).endswith(suffix)
