"""Discovers the issuer of OAUTHBEARER tokens and fetches its signing keys.

An OAUTHBEARER client authenticates with a token that an *issuer* has signed. The broker checks the signature itself, so
it needs the issuer's public keys. `TokenIssuer` keeps those keys current and provides the `Verifier` that uses them.

The issuer is either configured by URL or is the Kubernetes cluster in which the broker runs. Its name and keys come from
its discovery document (`/.well-known/openid-configuration`). Kubernetes requires a bearer token and a special media type
for these requests. Its document may contain an address that pods cannot reach, so the keys are fetched directly from the
API server.

The last result is cached in the data directory, so clients can authenticate while the issuer is unavailable, even after
a restart. The keys are refreshed every ten minutes, and soon after a token with an unknown key arrives.

A result is called a *key record*. It has the same form in memory and in the cache file:

    {"for": [<configured issuer>, <configured keys URL>], "issuer": <the issuer's name>, "keys": <its JWK set>}

`for` lets a broker ignore a cache that was written under another configuration.
"""

import asyncio
import logging
import re
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit
from urllib.request import url2pathname

import aiohttp
import orjson

from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.security.oauth import Verifier, parse_keys
from strandline_cluster.network.tls import client_context
from strandline_cluster.stores.kubernetes_access import Access, find_access
from strandline_cluster.stores.store import StoreError

logger = logging.getLogger(__name__)
KEYS_FILE: Final = "token-issuer.json"
DISCOVERY: Final = "/.well-known/openid-configuration"
KUBERNETES_KEYS: Final = "/openid/v1/jwks"
_REFRESH_S: Final = 600.0
_TIMEOUT_S: Final = 5.0
_MAX_RESPONSE_BYTES: Final = 1 << 20
# The API server rejects `application/json` for its key set.
_ACCEPT: Final = {"Accept": "application/jwk-set+json, application/json;q=0.9, */*;q=0.1"}
# The parts of a URL that may hold a secret.
_USER_OR_QUERY: Final = re.compile(r"(?<=://)[^/\s]*@|\?\S*")


class TokenIssuerError(Exception):
    """The issuer is unreachable or returned an invalid response. The message is user-facing."""


class IssuerSettings(NamedTuple):
    """The issuer's configuration. Without `issuer` and `keys_url`, Kubernetes is the issuer."""

    audience: str
    """The audience for which a token must have been issued."""
    issuer: str | None = None
    keys_url: str | None = None
    """The URL of the issuer's JWK set, which makes discovery unnecessary."""
    name_claim: str = "sub"
    """The claim that holds the principal's name."""
    kubeconfig: str | None = None
    ca_file: str | None = None
    """The CAs that sign the HTTPS certificate of a configured issuer. None selects the system's CAs."""


class TokenIssuer:
    """A broker's view of the token issuer. `verifier` is None until keys have been loaded.

    Call `refresh` every `interval_s`. It contacts the issuer only when necessary.
    """

    interval_s: Final = 10.0

    def __init__(
        self,
        settings: IssuerSettings,
        directory: Path,
        monotonic: Callable[[], float],
        login_rejection: Callable[[str], str] = lambda _: "",
    ) -> None:
        """`login_rejection` returns the reason why a token's subject may not authenticate, or an empty string."""
        self._settings = settings
        self._login_rejection = login_rejection
        self._disk = LocalDisk(directory)
        self._monotonic = monotonic
        self._fetched_at = float("-inf")
        # Set when a token names a key that the verifier lacks. The issuer may have rotated its keys, so the next
        # `refresh` fetches them even if they are recent, and clears this flag.
        self._saw_unknown_key = False
        # The latest key record, or an empty dict if there is none yet.
        self._cached: dict[str, Any] = {}
        self.verifier: Verifier | None = None
        self.first_error = ""
        """Why the first fetch failed. Later errors may differ only in an address, which is not worth a status write."""

    async def open(self) -> None:
        """Load the cached keys, and then refresh them from the issuer."""
        try:
            content = await asyncio.to_thread(self._disk.read_bytes, KEYS_FILE)
            cached = orjson.loads(content)
            if cached["for"] == self._configured_source():
                self._apply(cached)
                self._cached = cached
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError) as error:
            logger.warning("%s is not used: %s", KEYS_FILE, error)
        await self.refresh()

    async def refresh(self) -> None:
        """Fetch the keys if they are missing or old, or if a token had an unknown key.

        A failure is logged, and the current keys are kept.
        """
        now = self._monotonic()
        has_recent_keys = self.verifier is not None and now - self._fetched_at < _REFRESH_S
        if has_recent_keys and not self._saw_unknown_key:
            return
        self._fetched_at = now
        self._saw_unknown_key = False
        try:
            record = await self._fetch()
            self._apply(record)
        except (TokenIssuerError, ValueError) as error:
            self._report_failure(error)
            return
        if record != self._cached:
            await self._cache(record)

    def _report_failure(self, error: Exception) -> None:
        if not self.first_error:
            self.first_error = _USER_OR_QUERY.sub("", str(error))
        if self.verifier is None:
            consequence = "OAUTHBEARER authentication is unavailable"
        else:
            consequence = "OAUTHBEARER uses the cached keys"
        logger.warning("cannot fetch the token issuer's keys; %s: %s", consequence, error)

    async def _cache(self, record: dict[str, Any]) -> None:
        self._cached = record
        try:
            await asyncio.to_thread(self._disk.write_atomic, KEYS_FILE, orjson.dumps(record))
        except OSError as error:
            logger.warning("the token issuer's keys could not be cached on disk: %s", error)

    def _configured_source(self) -> list[str | None]:
        return [self._settings.issuer, self._settings.keys_url]

    def _apply(self, record: Mapping[str, Any]) -> None:
        """Verify tokens with this issuer and these keys from now on. Raises ValueError."""
        keys = parse_keys(record["keys"])
        if self.verifier is None or self._cached.get("issuer") != record["issuer"]:
            logger.info(
                "accepting tokens of issuer %s for audience %s", record["issuer"], self._settings.audience
            )
            self.verifier = Verifier(
                record["issuer"],
                self._settings.audience,
                keys,
                name_claim=self._settings.name_claim,
                on_unknown_key=self._request_refresh,
                login_rejection=self._login_rejection,
            )
        self.verifier.keys = keys

    def _request_refresh(self) -> None:
        self._saw_unknown_key = True

    async def _fetch(self) -> dict[str, Any]:
        """Fetch a key record. Raises TokenIssuerError.

        A configured `keys_url` needs no discovery. Otherwise the discovery document must name the configured issuer. With
        neither setting, the issuer is the Kubernetes cluster.
        """
        settings = self._settings
        access = None
        if settings.issuer is None and settings.keys_url is None:
            try:
                access = await asyncio.to_thread(find_access, settings.kubeconfig)
            except StoreError as error:
                raise TokenIssuerError(str(error)) from None
        tls = await asyncio.to_thread(_tls_context_trusting, settings.ca_file)
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S)) as session:
            if access is not None:
                return await self._fetch_from_kubernetes(session, access)
            keys_url = settings.keys_url
            if keys_url is None:
                assert settings.issuer is not None
                keys_url = await _discover_keys_url(session, settings.issuer, tls)
            keys = await _read_json_object(session, keys_url, tls=tls)
            return self._key_record(settings.issuer, keys)

    async def _fetch_from_kubernetes(self, session: aiohttp.ClientSession, access: Access) -> dict[str, Any]:
        document = await _read_json_object(session, f"{access.server}{DISCOVERY}", access)
        keys = await _read_json_object(session, f"{access.server}{KUBERNETES_KEYS}", access)
        return self._key_record(str(document.get("issuer")), keys)

    def _key_record(self, issuer: str | None, keys: dict[str, Any]) -> dict[str, Any]:
        return {"for": self._configured_source(), "issuer": issuer, "keys": keys}


async def _discover_keys_url(session: aiohttp.ClientSession, issuer: str, tls: ssl.SSLContext) -> str:
    """Return the URL of the keys from an issuer's discovery document. Raises TokenIssuerError."""
    document = await _read_json_object(session, f"{issuer.rstrip('/')}{DISCOVERY}", tls=tls)
    if document.get("issuer") != issuer:
        raise TokenIssuerError(
            f"the discovery document names the issuer {document.get('issuer')!r}, not {issuer!r}"
        )
    return str(document.get("jwks_uri"))


def _tls_context_trusting(ca_file: str | None) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in a file, or else the system's. Raises TokenIssuerError."""
    try:
        return client_context(ca_file)
    except OSError as error:
        raise TokenIssuerError(
            f"{ca_file} (sasl_oauthbearer_ca_file) must hold PEM certificates: {error}"
        ) from None


async def _read_json_object(
    session: aiohttp.ClientSession,
    url: str,
    access: Access | None = None,
    *,
    tls: ssl.SSLContext | None = None,
) -> dict[str, Any]:
    """Read a JSON object from a `file:` URL, or download one of limited size. Raises TokenIssuerError."""
    if url.startswith("file:"):
        content = await asyncio.to_thread(_read_file_url, url)
        return _parse_object(url, content)
    headers = dict(_ACCEPT)
    if access is not None:
        tls = access.tls
        if access.token is not None:
            headers["Authorization"] = f"Bearer {access.token.current()}"
    try:
        # Redirects are not followed, because they could leak the bearer token.
        async with session.get(url, headers=headers, ssl=tls or True, allow_redirects=False) as response:
            if response.status != 200:
                raise TokenIssuerError(f"{url} returned HTTP {response.status}")
            data = bytearray()
            async for chunk in response.content.iter_chunked(_MAX_RESPONSE_BYTES):
                data += chunk
                if len(data) > _MAX_RESPONSE_BYTES:
                    raise TokenIssuerError(f"{url} returned more than {_MAX_RESPONSE_BYTES} bytes")
            return _parse_object(url, data)
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
        raise TokenIssuerError(f"{url}: {str(error) or type(error).__name__}") from None


def _read_file_url(url: str) -> bytes:
    try:
        with Path(url2pathname(urlsplit(url).path)).open("rb") as file:
            return file.read(_MAX_RESPONSE_BYTES)
    except (OSError, ValueError) as error:
        raise TokenIssuerError(f"{url}: {error}") from None


def _parse_object(url: str, data: bytes | bytearray) -> dict[str, Any]:
    try:
        document = orjson.loads(data)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise TokenIssuerError(f"{url} has no JSON object")
    return document
