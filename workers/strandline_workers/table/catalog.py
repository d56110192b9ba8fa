"""Opens the Iceberg catalog for a Table's writer, and keeps credentials out of its error messages.

A *catalog* is the service that stores which metadata file is a table's current one. The writer supports REST catalogs
and, for local use, SQLite. It uses the library pyiceberg, to which this module adds three protections:

- Requests to a REST catalog time out, so that a catalog that hangs cannot block the writer forever.
- Some properties name a Python class, which pyiceberg imports and calls. For a REST catalog, only classes of pyiceberg
  and pyarrow are accepted, so that neither a Table's author nor the server can run code in the writer's pod.
- A library's exception may quote a token or a password, and the writer's errors appear in the Table's status.
  `Failures` removes such secrets from the text.
"""

import contextlib
import functools
import re
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, quote_plus

import pydantic
import requests
from pyiceberg.catalog import Catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.rest.auth import OAuth2AuthManager, OAuth2TokenProvider
from pyiceberg.io import FileIO
from pyiceberg.typedef import EMPTY_DICT, Properties

from strandline_client.errors import CommandError
from strandline_cluster.model.table import TableReason
from strandline_workers.extras import install_advice
from strandline_workers.table import storage
from strandline_workers.table.errors import ProblemError

REQUEST_TIMEOUT_S: Final = 30.0
_NESTED_PREFIXES: Final = ("ssl.", "auth.")
"""pyiceberg expects these properties as nested mappings."""
_CLASS_PROPERTIES: Final = ("py-io-impl", "s3.retry-strategy-impl", "write.py-location-provider.impl")
"""pyiceberg imports and calls whatever these properties name."""
_TRUSTED_PACKAGES: Final = ("pyiceberg.", "pyarrow.")
_AUTH_TYPES: Final = ("noop", "basic", "oauth2", "legacyoauth2", "google", "entra")
"""pyiceberg takes any other type for the name of a class."""
_GOOGLE_SCOPE: Final = "https://www.googleapis.com/auth/cloud-platform"
_SECRET_NAME: Final = re.compile(
    r"secret|token|credential|password|key|header\.|connection-string", re.IGNORECASE
)
# The user name and password of a URL, or its query.
_SECRET_IN_URL: Final = re.compile(r"(?<=://)[^/\s]*(?=@)|(?<=\?)[^\s'\"]*=[^\s'\"]*")
_MIN_SECRET_CHARACTERS: Final = 4
"""A shorter secret is not hidden, because its characters would also match ordinary words in a message."""
_MAX_SECRETS: Final = 1_000
"""A catalog may keep issuing new credentials, so only this many recent ones are remembered."""
_MAX_CAUSE_CHARACTERS: Final = 500
"""The most text of a library's exception that a message quotes."""
_METADATA_TOO_LARGE: Final = re.compile(r"metadata.{0,300}(exceeds|too large)", re.IGNORECASE)
_HIDDEN: Final = "***"


class _TokenProvider(OAuth2TokenProvider):
    """Requests the tokens of `auth.type=oauth2` with a timeout. pyiceberg's request has none, and uses no session."""

    def _refresh_token(self) -> None:
        form = {"grant_type": "client_credentials"}
        if self.scope:
            form["scope"] = self.scope
        headers = {"Authorization": self._client_secret_header}
        response = requests.post(self.token_url, data=form, headers=headers, timeout=REQUEST_TIMEOUT_S)
        response.raise_for_status()
        grant = response.json()
        lifetime_s = grant.get("expires_in", self.expires_in)
        if lifetime_s is None:
            raise CommandError(
                "the catalog's token has no expires_in; set the property auth.oauth2.expires_in"
            )
        self._token = grant["access_token"]
        self._expires_at = int(time.monotonic()) + int(lifetime_s) - int(self.refresh_margin)


class _RestCatalog(RestCatalog):
    """A catalog whose requests time out, and whose responses cannot make the writer load a class."""

    def __init__(self, name: str, failures: Failures, /, **properties: str) -> None:
        self._failures = failures
        super().__init__(name, **properties)

    def _create_session(self) -> Any:
        _reject_foreign_classes(self.properties)  # These include the server's configuration.
        session = super()._create_session()
        if isinstance(self._auth_manager, OAuth2AuthManager):
            self._auth_manager.token_provider = _TokenProvider(**self.properties["auth"]["oauth2"])
        return session

    def _load_file_io(self, properties: Properties = EMPTY_DICT, location: str | None = None) -> FileIO:
        _reject_foreign_classes(properties)
        return super()._load_file_io(properties, location)

    def _config_headers(self, session: Any) -> None:
        # This is the only method that sees each session before its first request, which may be one for a token.
        session.request = functools.partial(session.request, timeout=REQUEST_TIMEOUT_S)
        session.hooks["response"].append(self._learn_authorization)
        super()._config_headers(session)

    def _learn_authorization(self, response: Any, **_: Any) -> None:
        """Remember the credential in a request's Authorization header as a secret, because an error may quote it.

        The properties do not reveal this value: it is either an encoded user name and password, or a token that the
        server has issued.
        """
        authorization = response.request.headers.get("Authorization", "")
        self._failures.learn_secrets({"token": authorization.rpartition(" ")[2]})


def _reject_foreign_classes(properties: Mapping[str, Any]) -> None:
    """Raise CommandError if the properties would make pyiceberg load a class from an untrusted package."""
    for name in _CLASS_PROPERTIES:
        if properties.get(name) and not str(properties[name]).startswith(_TRUSTED_PACKAGES):
            raise CommandError(
                f"the property {name} of the catalog or the table names a class outside pyiceberg and pyarrow; remove it"
            )
    auth = properties.get("auth")
    if isinstance(auth, Mapping) and ("impl" in auth or auth.get("type") not in _AUTH_TYPES):
        raise CommandError(
            f"the catalog's auth.type must be one of {', '.join(_AUTH_TYPES)}, and auth.impl is not supported"
        )


def check_properties(properties: Mapping[str, str]) -> str:
    """Validate a catalog's properties, and return its type, `rest` or `sql`. Raises CommandError."""
    uri = properties.get("uri", "")
    if not uri:
        raise CommandError(
            "the catalog's properties lack uri, such as uri=https://catalog or uri=sqlite:///catalog.db"
        )
    is_sqlite = uri.startswith("sqlite:")
    default_kind = "sql" if is_sqlite else "rest"
    kind = properties.get("type", default_kind).lower()
    if kind == "rest" and uri.startswith(("http://", "https://")):
        return kind
    if kind != "sql" or not is_sqlite:
        raise CommandError(
            "the catalog's properties need type=rest with an http(s) uri, or type=sql with a sqlite uri"
        )
    if not properties.get("warehouse"):
        raise CommandError(
            "the catalog's properties lack warehouse, which is a directory or a URL such as s3://lake"
        )
    return kind


def open_catalog(properties: Mapping[str, str], failures: Failures | None = None) -> Catalog:
    """Connect with exactly these properties. Unlike `load_catalog`, this ignores pyiceberg's configuration files.

    `failures` learns the credentials that the catalog's requests carry.
    """
    kind = check_properties(properties)
    settings = _nested(properties)
    name = settings.pop("name", "default")
    if "s3.endpoint" in settings and "client.region" not in settings:
        settings.setdefault("s3.region", "us-east-1")  # Otherwise pyiceberg asks AWS for the bucket's region.
    storage.configure_clients()
    if kind == "rest":
        settings.setdefault(
            "rest.sigv4.max-retries", "0"
        )  # The writer retries, and reports the failure meanwhile.
        _set_scopes(settings.get("auth", {}))
        return _RestCatalog(name, failures or Failures(), **settings)
    from pyiceberg.catalog.sql import SqlCatalog

    if "://" not in settings["warehouse"]:
        # The metadata stores locations, and readers have other working directories.
        settings["warehouse"] = str(Path(settings["warehouse"]).expanduser().absolute())
    return SqlCatalog(name, **settings)


def _set_scopes(auth: dict[str, Any]) -> None:
    """Turn the OAuth scopes of Google and Entra ID into the lists that pyiceberg expects."""
    if auth.get("type") == "google":
        # A service account gets no token without a scope.
        auth.setdefault("google", {}).setdefault("scopes", _GOOGLE_SCOPE)
    for provider in ("google", "entra"):
        if "scopes" in auth.get(provider, {}):
            auth[provider]["scopes"] = auth[provider]["scopes"].replace(",", " ").split()


def _nested(properties: Mapping[str, str]) -> dict[str, Any]:
    """Return the properties in pyiceberg's form, in which `auth.type` is `{"auth": {"type": ...}}`."""
    settings: dict[str, Any] = {}
    for name, value in properties.items():
        if not name.startswith(_NESTED_PREFIXES):
            settings[name] = value
            continue
        *parents, leaf = name.split(".")
        mapping = settings
        for parent in parents:
            mapping = mapping.setdefault(parent, {})
        mapping[leaf] = value
    return settings


class Failures:
    """Converts the exceptions of pyiceberg and the libraries below it to ProblemError, without credentials.

    Pass every set of properties to `learn_secrets`, and wrap every call of the libraries in `translated`.
    """

    def __init__(self) -> None:
        self._secrets: dict[str, None] = {}
        """An ordered set. The most recently seen secret is the last."""

    def learn_secrets(self, properties: Mapping[str, Any]) -> None:
        """Hide the credentials among these properties from now on. A catalog may issue new ones with every response."""
        for name, value in properties.items():
            if not isinstance(value, str) or not _SECRET_NAME.search(name):
                continue
            # A message may quote only a part of a value such as `user:password`, and may encode it for a URL.
            for part in (value, *re.split(r"[:;\s]", value)):
                for secret in (part, quote(part, safe=""), quote_plus(part)):
                    self._secrets.pop(secret, None)
                    self._secrets[secret] = None
        self._secrets = dict.fromkeys(list(self._secrets)[-_MAX_SECRETS:])

    def describe(self, error: Exception) -> str:
        """Return an exception as one line without credentials."""
        if isinstance(error, pydantic.ValidationError):
            # Its text quotes the response, which may have credentials that were not seen before.
            return f"the response is not a valid {error.title}"
        text = str(error)
        # Long secrets come first, because a short one may be a part of them.
        for secret in sorted(self._secrets, key=len, reverse=True):
            if len(secret) >= _MIN_SECRET_CHARACTERS:
                text = text.replace(secret, _HIDDEN)
        text = " ".join(_SECRET_IN_URL.sub(_HIDDEN, text).split())
        return f"{type(error).__name__}: {text[:_MAX_CAUSE_CHARACTERS]}"

    @contextlib.contextmanager
    def translated(self, action: str) -> Iterator[None]:
        """Turn every failure into ProblemError. `action` completes the sentence "The writer cannot ..."."""
        try:
            yield
        except ProblemError:
            raise
        except CommandError as error:
            raise ProblemError(TableReason.CATALOG_UNAVAILABLE, error.message) from None
        except Exception as error:  # noqa: BLE001 - the libraries have no common base class
            raise ProblemError(
                TableReason.CATALOG_UNAVAILABLE,
                f"cannot {action} ({self.describe(error)}); {_advice_for(error)}",
            ) from None


def is_metadata_too_large(error: Exception) -> bool:
    """Return whether a catalog's message blames the size of the metadata. The REST specification has no code for that."""
    return _METADATA_TOO_LARGE.search(str(error)) is not None


def _advice_for(error: Exception) -> str:
    if isinstance(error, ImportError):
        return install_advice("iceberg")
    if "invalid_scope" in str(error):
        return "set the catalog's property scope, which for Polaris is scope=PRINCIPAL_ROLE:ALL"
    if is_metadata_too_large(error):
        return "remove the tags, branches and retention properties that keep old snapshots, or use another catalog"
    return "check the catalog, its storage and its properties"
