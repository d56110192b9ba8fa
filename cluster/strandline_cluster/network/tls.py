"""Builds the TLS contexts of clients, so that they trust the same CAs as kubectl and Java.

A trusted CA may be an intermediate CA. It may also lack the extensions that Python requires by default, as a CA from
`openssl req -x509` or from an old EKS cluster does. Signatures, dates and host names are always checked.
"""

import ssl
from pathlib import Path


def client_context(ca_location: str | Path | None = None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the CAs of a file or directory and of PEM text, or else the system's. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca_location and Path(ca_location).is_dir():
        context.load_verify_locations(capath=ca_location)
    elif ca_location:
        context.load_verify_locations(cafile=ca_location)
    if ca_pem:
        # Python accepts only ASCII here, but the comments in a bundle may have other characters.
        context.load_verify_locations(cadata=ca_pem.encode("ascii", "replace").decode())
    if not ca_location and not ca_pem:
        context.load_default_certs()
    return verify_like_kubectl(context)


def verify_like_kubectl(context: ssl.SSLContext) -> ssl.SSLContext:
    """Apply this module's rules to a context that a library has built, and return it."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
