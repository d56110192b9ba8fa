"""Discovers the issuer of OAUTHBEARER tokens and fetches its signing keys.

The issuer is either configured by URL or is the Kubernetes cluster in which the broker runs. Its name and keys come from
its discovery document (`/.well-known/openid-configuration`). Kubernetes requires a bearer token and a special media type
for these requests. Its document may contain an address that pods cannot reach, so the keys are fetched directly from the
API server.

The last result is cached in the data directory, so clients can authenticate while the issuer is unavailable, even after
a restart. The keys are refreshed every ten minutes, and soon after a token with an unknown key arrives.
"""

from __future__ import annotations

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
from strandline_cluster.kubernetes_access import Access, find_access
from strandline_cluster.store import StoreError
from strandline_cluster.tls import client_context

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
    issuer: str | None = None
    keys_url: str | None = None
    name_claim: str = "sub"
    kubeconfig: str | None = None
    ca_file: str | None = None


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
        """`login_rejection`: see `Verifier`."""
        self._settings = settings
        self._login_rejection = login_rejection
        self._file = KEYS_FILE
        self._disk = LocalDisk(directory)
        self._monotonic = monotonic
        self._fetched_at = float("-inf")
        self._on_unknown_key = False
        self._cached: dict[str, Any] = {}
        self.verifier: Verifier | None = None
        self.first_error = ""
        """Why the first fetch failed. Later errors may differ only in an address, which is not worth a status write."""

    async def open(self) -> None:
        """Load the cached keys, and then refresh them from the issuer."""
        try:
            cached = orjson.loads(await asyncio.to_thread(self._disk.read_bytes, self._file))
            if cached["for"] == self._identity():
                self._use(cached)
                self._cached = cached
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError, TypeError) as error:
            logger.warning("%s is not used: %s", self._file, error)
        await self.refresh()

    async def refresh(self) -> None:
        """Fetch the keys if they are missing or old, or if a token had an unknown key.

        A failure is logged, and the current keys are kept.
        """
        now = self._monotonic()
        if now - self._fetched_at < _REFRESH_S and self.verifier is not None and not self._on_unknown_key:
            return
        self._fetched_at, self._on_unknown_key = now, False
        try:
            found = await self._fetch()
            self._use(found)
        except (TokenIssuerError, ValueError) as error:
            self.first_error = self.first_error or _USER_OR_QUERY.sub("", str(error))
            until = (
                "OAUTHBEARER uses the cached keys"
                if self.verifier
                else "OAUTHBEARER authentication is unavailable"
            )
            logger.warning("cannot fetch the token issuer's keys; %s: %s", until, error)
            return
        if found != self._cached:
            self._cached = found
            try:
                await asyncio.to_thread(self._disk.write_atomic, self._file, orjson.dumps(found))
            except OSError as error:
                logger.warning("the token issuer's keys could not be cached on disk: %s", error)

    def _identity(self) -> list[str | None]:
        return [self._settings.issuer, self._settings.keys_url]

    def _use(self, found: Mapping[str, Any]) -> None:
        """Verify tokens with this issuer and these keys from now on. Raises ValueError."""
        keys = parse_keys(found["keys"])
        if self.verifier is None or self._cached.get("issuer") != found["issuer"]:
            logger.info(
                "accepting tokens of issuer %s for audience %s", found["issuer"], self._settings.audience
            )
            self.verifier = Verifier(
                found["issuer"],
                self._settings.audience,
                keys,
                name_claim=self._settings.name_claim,
                on_unknown_key=self._request_refresh,
                login_rejection=self._login_rejection,
            )
        self.verifier.keys = keys

    def _request_refresh(self) -> None:
        self._on_unknown_key = True

    async def _fetch(self) -> dict[str, Any]:
        """Return the issuer's name and keys. Raises TokenIssuerError.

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
        tls = await asyncio.to_thread(_trust, settings.ca_file)
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_TIMEOUT_S)) as session:
            if access is not None:
                document = await _get(session, f"{access.server}{DISCOVERY}", access)
                keys = await _get(session, f"{access.server}{KUBERNETES_KEYS}", access)
                return {"for": self._identity(), "issuer": str(document.get("issuer")), "keys": keys}
            keys_url = settings.keys_url
            if keys_url is None:
                assert settings.issuer is not None
                document = await _get(session, f"{settings.issuer.rstrip('/')}{DISCOVERY}", tls=tls)
                if document.get("issuer") != settings.issuer:
                    raise TokenIssuerError(
                        f"the discovery document names the issuer {document.get('issuer')!r}, not {settings.issuer!r}"
                    )
                keys_url = str(document.get("jwks_uri"))
            return {
                "for": self._identity(),
                "issuer": settings.issuer,
                "keys": await _get(session, keys_url, tls=tls),
            }


def _trust(ca_file: str | None) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in a file, or else the system's. Raises TokenIssuerError."""
    try:
        return client_context(ca_file)
    except OSError as error:
        raise TokenIssuerError(
            f"{ca_file} (sasl_oauthbearer_ca_file) must hold PEM certificates: {error}"
        ) from None


async def _get(
    session: aiohttp.ClientSession,
    url: str,
    access: Access | None = None,
    *,
    tls: ssl.SSLContext | None = None,
) -> dict[str, Any]:
    """Read a JSON object from a `file:` URL, or download one of limited size. Raises TokenIssuerError."""
    if url.startswith("file:"):
        return _object(url, await asyncio.to_thread(_read, url))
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
            async for piece in response.content.iter_chunked(_MAX_RESPONSE_BYTES):
                data += piece
                if len(data) > _MAX_RESPONSE_BYTES:
                    raise TokenIssuerError(f"{url} returned more than {_MAX_RESPONSE_BYTES} bytes")
            return _object(url, data)
    except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
        raise TokenIssuerError(f"{url}: {str(error) or type(error).__name__}") from None


def _read(url: str) -> bytes:
    try:
        with Path(url2pathname(urlsplit(url).path)).open("rb") as file:
            return file.read(_MAX_RESPONSE_BYTES)
    except (OSError, ValueError) as error:
        raise TokenIssuerError(f"{url}: {error}") from None


def _object(url: str, data: bytes | bytearray) -> dict[str, Any]:
    try:
        found = orjson.loads(data)
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise TokenIssuerError(f"{url} has no JSON object")
    return found
