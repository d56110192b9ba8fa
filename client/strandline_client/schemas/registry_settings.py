"""Connects to the schema registry that a user names.

`--schema-registry` gives the URL. The password and the TLS settings come from the file of
`--schema-registry-properties`, because other users can see a command's arguments. That file uses the setting names of
Confluent's clients, so an application's existing file works:

    schema.registry.basic.auth.user.info=alice:secret
    schema.registry.ssl.ca.location=/etc/registry/ca.crt

The prefix `schema.registry.` is optional.
"""

import base64
import re
import ssl
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from strandline_client.errors import CommandError, UsageError
from strandline_client.kafka import security
from strandline_client.kafka import settings as client_settings
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.registry import Registry
from strandline_client.text import warn
from strandline_cluster.network.tls import client_context

_PREFIX: Final = "schema.registry."
USER_INFO: Final = "basic.auth.user.info"
_TLS_FILES: Final = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location")
_LOOPBACK: Final = re.compile(r"localhost|127(\.\d+){3}|::1")


def open_registry(text: str, properties: Path | None) -> Registry:
    """Return a client for the registry at the URL `text`, with the credentials in the file `properties`.

    One request is sent right away, so that a wrong URL or password is reported once, and not for every record. Raises
    CommandError.
    """
    url = _parse_url(text.strip())
    try:
        values = _read_settings(properties) if properties is not None else {}
        authorization = _authorization(values)
        tls = _tls_context(values) if url.startswith("https:") else None
    except ValueError as error:
        raise CommandError(f"{properties}: {error}") from None
    is_loopback = _LOOPBACK.fullmatch(urlsplit(url).hostname or "") is not None
    if authorization and tls is None and not is_loopback:
        warn(f"the password for {url} is sent without encryption; use https")
    registry = Registry(url, authorization, tls)
    try:
        registry.check()
    except SchemaError as error:
        raise CommandError(str(error)) from None
    return registry


def _parse_url(text: str) -> str:
    """Return the user's URL with a scheme and without a trailing slash. Raises UsageError."""
    if "@" in text:
        raise UsageError(
            "--schema-registry must not contain a password, because other users can see a command's arguments; write "
            f"{USER_INFO}=USER:PASSWORD in a file, and name it with --schema-registry-properties"
        )
    try:
        url = urlsplit(text if "://" in text else f"http://{text}")
        is_plain_url = re.search(r"[\s,?#]", text) is None  # not a list, and without a query or a fragment
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and is_plain_url:
            url.hostname.encode("idna")  # Raises ValueError for an invalid host name.
            return f"{url.scheme}://{url.netloc}{url.path.rstrip('/')}"
    except ValueError:
        pass
    raise UsageError("--schema-registry expects one URL, such as http://localhost:8081")


def _read_settings(path: Path) -> dict[str, str]:
    """Return the registry's settings without their prefix. Raises ValueError."""
    stored = client_settings.read_properties(path)
    # A file that also configures a Kafka client has the brokers' TLS settings under "ssl.". They must not be used for the
    # registry, so in such a file only the TLS settings with the prefix apply.
    is_shared = "bootstrap.servers" in stored or "security.protocol" in stored
    values = {name: value for name, value in stored.items() if not (is_shared and name.startswith("ssl."))}
    values |= {
        name.removeprefix(_PREFIX): value for name, value in stored.items() if name.startswith(_PREFIX)
    }
    client_settings.translate_stores(values)
    if not any(values.get(name) for name in (USER_INFO, *_TLS_FILES, "ssl.ca.pem", "ssl.certificate.pem")):
        raise ValueError(f"has no setting for the registry; expected {USER_INFO} or {', '.join(_TLS_FILES)}")
    return values


def _authorization(values: dict[str, str]) -> str | None:
    """Return the Authorization header, or None without credentials. Raises ValueError."""
    user_info = values.get(USER_INFO)
    if not user_info:
        return None
    if ":" not in user_info:
        raise ValueError(f"{USER_INFO} must be USER:PASSWORD")
    if user_info[0] == user_info[-1] and user_info[0] in "\"'":
        raise ValueError(
            f"{USER_INFO} is in quotes, which are part of a value in a properties file; remove them"
        )
    return f"Basic {base64.b64encode(user_info.encode()).decode()}"


def _tls_context(values: dict[str, str]) -> ssl.SSLContext:
    """Return a context that verifies the registry's certificate and host name. Raises ValueError."""
    try:
        context = client_context(values.get("ssl.ca.location"), values.get("ssl.ca.pem"))
    except OSError as error:
        raise ValueError(f"ssl.ca.location: {error.strerror}; name a PEM file with certificates") from None
    try:
        chain = security.read_pem(values, "ssl.certificate")
        if chain:
            # Without a separate key, the certificate's PEM text must include the key.
            key = security.read_pem(values, "ssl.key") or chain
            security.load_certificate(context, chain, key, values.get("ssl.key.password"))
    except (OSError, ValueError) as error:
        raise ValueError(
            f"the client certificate cannot be loaded ({error}); check ssl.certificate.location, "
            "ssl.key.location and ssl.key.password"
        ) from None
    return context
