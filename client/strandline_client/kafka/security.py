"""Turns the security settings of a properties file into a TLS context and SASL credentials.

The command line has two Kafka clients: librdkafka, and Strandline's own. Users should need only one file for both, so
this module interprets librdkafka's settings for the own client. `load` is the entry point, and `security.protocol`
decides what it returns:

    PLAINTEXT        neither TLS nor SASL
    SSL              a TLS context
    SASL_PLAINTEXT   a *login*, which is a password or an OAuth token with its SASL mechanism
    SASL_SSL         a TLS context and a login

Python cannot apply all of librdkafka's TLS settings. Ignoring one could make the client trust a broker that the user
meant to exclude, so such a setting is rejected.
"""

import base64
import http.client
import json
import re
import secrets
import ssl
import tempfile
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.error import HTTPError
from urllib.parse import quote_plus, unquote, urlencode, urlsplit

from strandline_client.errors import CommandError
from strandline_cluster.network.tls import client_context

_UNSUPPORTED: Final = ("ssl.curves.list", "ssl.sigalgs.list", "ssl.engine.location", "ssl.providers")
"""The TLS settings that this client cannot apply, and therefore rejects."""
_OAUTH: Final = "sasl.oauthbearer."
"""The common prefix of the OAuth settings."""
_TOKEN_TIMEOUT_S: Final = 30.0
_MAX_TOKEN_BYTES: Final = 1 << 20
"""The most that is read from the response of a token endpoint."""


@dataclass(frozen=True)
class PasswordLogin:
    """A login with PLAIN or SCRAM."""

    mechanism: str
    user: str
    password: str = field(repr=False)


@dataclass(frozen=True)
class TokenLogin:
    """A login with an OAuth token and SASL extensions (KIP-342)."""

    token: str = field(repr=False)
    extensions: Mapping[str, str]
    mechanism: str = "OAUTHBEARER"


@dataclass(frozen=True)
class Security:
    """The layers that `security.protocol` selects. A layer that is not used is None."""

    tls: ssl.SSLContext | None
    login: PasswordLogin | TokenLogin | None


def uses_token(settings: Mapping[str, str]) -> bool:
    """Return whether `load` reads or requests an OAuth token, which may be slow and may fail temporarily."""
    return any(name.startswith(_OAUTH) for name in settings)


def load(settings: Mapping[str, str]) -> Security:
    """Read the certificates and the token that these settings name. Raises CommandError."""
    protocol = settings.get("security.protocol", "PLAINTEXT").upper()
    try:
        return Security(
            _tls_context(settings) if protocol.endswith("SSL") else None,
            _read_login(settings) if protocol.startswith("SASL") else None,
        )
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise CommandError(f"{error}; see --property and --properties") from None


def _context_trusting(location: str | None, pem: str | None) -> ssl.SSLContext:
    """Return a TLS context that trusts the CAs at the path `location` or in the text `pem`.

    As in librdkafka, the text takes precedence over the location, and the location `probe` selects the system's CAs.
    """
    return client_context(None if pem or location == "probe" else location, pem)


def _tls_context(settings: Mapping[str, str]) -> ssl.SSLContext:
    """Return the context for connections to brokers, with the trusted CAs and any client certificate."""
    for name in _UNSUPPORTED:
        if settings.get(name):
            raise ValueError(f"this command cannot apply the security setting {name}")
    context = _context_trusting(settings.get("ssl.ca.location"), settings.get("ssl.ca.pem"))
    if settings.get("ssl.endpoint.identification.algorithm") == "none":
        context.check_hostname = False
    if settings.get("enable.ssl.certificate.verification", "").lower() in ("false", "f", "0"):
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    revocation_list = settings.get("ssl.crl.location")
    if revocation_list:
        context.load_verify_locations(cafile=revocation_list)
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    ciphers = settings.get("ssl.cipher.suites")
    # librdkafka has no setting for the TLS version. If a file allows only TLS 1.3, `kafka.settings` therefore sets the
    # cipher list PSK, with which no older version can succeed. Python can require the version directly.
    if ciphers == "PSK":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    elif ciphers:
        context.set_ciphers(ciphers)
    chain, key = read_pem(settings, "ssl.certificate"), read_pem(settings, "ssl.key")
    if chain and key:
        load_certificate(context, chain, key, settings.get("ssl.key.password"))
    return context


def read_pem(settings: Mapping[str, str], name: str) -> bytes:
    """Return a certificate or a key that the settings give either as text or as a path. Raises OSError.

    For the name `ssl.key`, the text is in `ssl.key.pem` and the path in `ssl.key.location`. The result is empty if
    neither is set.
    """
    text = settings.get(f"{name}.pem", "")
    if text:
        return text.encode()
    location = settings.get(f"{name}.location")
    return Path(location).read_bytes() if location else b""


def load_certificate(context: ssl.SSLContext, chain: bytes, key: bytes, password: str | None) -> None:
    """Add a client certificate and its private key, both as PEM text, to a TLS context.

    Python's `ssl` module reads keys only from files, so the key must pass through a temporary file. The key is
    encrypted there with a random password that stays in memory, so the file is useless to any other reader. `password`
    decrypts the given key, if that is encrypted.
    """
    from cryptography.hazmat.primitives import serialization

    one_time_password = secrets.token_hex(32).encode()
    if b"ENCRYPTED" in key and not password:
        raise ValueError("the client's private key is encrypted; set ssl.key.password")
    key_password = password.encode() if password and b"ENCRYPTED" in key else None
    encrypted = serialization.load_pem_private_key(key, key_password).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(one_time_password),
    )
    # Copy only the certificates, because `chain` may be a combined file that also has the unencrypted key.
    certificates = re.findall(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", chain, re.DOTALL)
    with tempfile.NamedTemporaryFile(prefix="strandline-client-") as file:
        file.write(b"\n".join([*certificates, encrypted]))
        file.flush()
        context.load_cert_chain(file.name, password=one_time_password)


def _read_login(settings: Mapping[str, str]) -> PasswordLogin | TokenLogin:
    # librdkafka accepts both spellings of the setting, and its default is GSSAPI, which is Kerberos.
    mechanism = settings.get("sasl.mechanism", settings.get("sasl.mechanisms", "GSSAPI")).upper()
    if mechanism == "OAUTHBEARER":
        extensions = re.findall(r"([^,=]+)=([^,]*)", settings.get(f"{_OAUTH}extensions", ""))
        return TokenLogin(_obtain_token(settings), dict(extensions))
    if mechanism == "GSSAPI":
        raise ValueError("this command does not support Kerberos; use SCRAM, PLAIN, OAuth or a certificate")
    return PasswordLogin(mechanism, settings.get("sasl.username", ""), settings.get("sasl.password", ""))


def _obtain_token(settings: Mapping[str, str]) -> str:
    """Return an OAuth access token from the URL in `sasl.oauthbearer.token.endpoint.url`.

    A `file:` URL names a file that contains the token. An HTTP URL names an identity provider, to which the client
    proves its identity with a client id and secret (RFC 6749), or with an assertion that is already signed (RFC 7523).
    The request blocks.
    """
    oauth = {name.removeprefix(_OAUTH): value for name, value in settings.items() if name.startswith(_OAUTH)}
    url = oauth.get("token.endpoint.url", "")
    if url.startswith("file:"):
        return Path(unquote(urlsplit(url).path)).read_text(encoding="utf-8").strip()
    if urlsplit(url).scheme not in ("http", "https"):
        raise ValueError(f"{_OAUTH}token.endpoint.url must be a file:, http: or https: URL")
    form = {"grant_type": oauth.get("grant.type", "client_credentials")}
    if "scope" in oauth:
        form["scope"] = oauth["scope"]
    if "assertion.file" in oauth:
        form["assertion"] = Path(oauth["assertion.file"]).read_text(encoding="utf-8").strip()
    elif form["grant_type"] != "client_credentials":
        raise ValueError(f"this command cannot sign an assertion; set {_OAUTH}assertion.file")
    request = urllib.request.Request(url, urlencode(form).encode())  # noqa: S310 - the scheme is checked above
    if "client.secret" in oauth:
        client_credentials = f"{quote_plus(oauth.get('client.id', ''))}:{quote_plus(oauth['client.secret'])}"
        # An ordinary header would follow a redirect, and could reveal the secret to another server.
        request.add_unredirected_header(
            "Authorization", f"Basic {base64.b64encode(client_credentials.encode()).decode()}"
        )
    context = _context_trusting(settings.get("https.ca.location"), settings.get("https.ca.pem"))
    try:
        with urllib.request.urlopen(request, timeout=_TOKEN_TIMEOUT_S, context=context) as response:  # noqa: S310
            reply = json.loads(response.read(_MAX_TOKEN_BYTES))
    except HTTPError as error:
        error.close()  # The error holds the open connection.
        raise
    if not isinstance(reply, dict) or not isinstance(reply.get("access_token"), str):
        raise ValueError(f"the response of {_OAUTH}token.endpoint.url has no access_token")
    return str(reply["access_token"])
