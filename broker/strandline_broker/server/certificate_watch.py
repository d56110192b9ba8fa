"""Warns of TLS certificates that expire soon or have expired, as problems in the broker's status and as a metric.

The broker calls `CertificateWatch.check` every few seconds. The check covers the certificate chain and the client CAs
that each listener has loaded, and the CA files for the bucket and the token issuer. The certificates between brokers
never expire, so they are not checked.

A file can hold several certificates, and not every expiry breaks clients. A file is reported as *expired* only when its
*essential* certificate has expired, which is the one whose expiry makes every client fail. Any other certificate that
is near or past its expiry causes the milder problem *expiring*. Neither problem fails a Kubernetes probe, because that
would take the broker's other listeners out of service too.

The check also warns of a certificate that is not valid for its listener's advertised host. That is only a warning,
because some clients do not check the name.
"""

import asyncio
import functools
import logging
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.problems import Kind, Problems
from strandline_broker.security.host_names import covers
from strandline_cluster.validation.quantity import format_time

if TYPE_CHECKING:
    from strandline_broker.net.tls import LoadedFiles

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 5.0
_DAY_MS: Final = 86_400_000
# The warning begins in the last tenth of a certificate's lifetime, but at most this long before its expiry.
_MAX_NOTICE_MS: Final = 30 * _DAY_MS
# Replacing a CA takes longer, because its clients must change too.
_MAX_CA_NOTICE_MS: Final = 90 * _DAY_MS
# A file with more certificates is taken to be a bundle of public roots. Some unused root in such a bundle is always
# about to expire, so only the certificate that expires last is watched.
_MAX_PRIVATE_CAS: Final = 20


class Use(StrEnum):
    """What a file of certificates is for. Each value is a label of the metric."""

    SERVER = "server"
    CLIENT_CA = "client_ca"
    BUCKET_CA = "bucket_ca"
    TOKEN_ISSUER_CA = "token_issuer_ca"  # noqa: S105 - not a password


_FILE_DESCRIPTIONS: Final = {
    Use.SERVER: "the chain of listener {}",
    Use.CLIENT_CA: "the client CAs of listener {}",
    Use.BUCKET_CA: "the CAs of the bucket",
    Use.TOKEN_ISSUER_CA: "the CAs of the token issuer",
}


class _Certificate(NamedTuple):
    """Certificates are ordered by their expiry, so `min` returns the one that expires first."""

    expiry_ms: int
    warning_ms: int
    """When the warning begins."""
    subject: str


class CertificateWatch:
    """Checks the certificates of one broker.

    `listeners` returns the loaded files by listener name. `ca_paths` has the other CA files, if they are set.
    `hosts` returns the advertised host of each listener.
    """

    def __init__(
        self,
        listeners: Callable[[], Mapping[str, LoadedFiles]],
        ca_paths: Mapping[Use, str | None],
        problems: Problems,
        now_ms: Callable[[], int],
        hosts: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self._hosts = hosts
        self._listeners = listeners
        self._ca_paths = {use: Path(path) for use, path in ca_paths.items() if path}
        self._problems = problems
        self._now_ms = now_ms
        self.expiries_s: dict[tuple[str, str], float] = {}
        """The next expiry in each file as a Unix time, by use and listener. A file with unknown dates is absent."""

    async def check(self) -> None:
        """Update the problems and `expiries_s`. Raises OSError if a CA file cannot be read."""
        for listener, files in self._listeners().items():
            chain = await asyncio.to_thread(_parse, files.chain, Use.SERVER)
            # Clients need the server's own certificate and its issuer, so the earlier of those two expiries is
            # essential. Beyond that issuer, clients may know another path to a root.
            self._report(Use.SERVER, listener, chain, essential=min(chain[:2], default=None))
            await self._check_name(listener, files.chain)
            if files.client_cas:
                cas = await asyncio.to_thread(_parse, files.client_cas, Use.CLIENT_CA)
                # All clients fail only when the last of the CAs has expired.
                self._report(Use.CLIENT_CA, listener, cas, essential=max(cas, default=None))
        for use, path in self._ca_paths.items():
            pem = await asyncio.to_thread(path.read_bytes)
            cas = await asyncio.to_thread(_parse, pem, use)
            self._report(use, "", cas, essential=None)

    async def _check_name(self, listener: str, chain: bytes) -> None:
        host = self._hosts().get(listener)
        # None means that the host or the result is unknown.
        is_covered = await asyncio.to_thread(covers, chain, host) if host else None
        if is_covered is False:
            cause = f"the certificate of listener {listener} is not valid for the advertised host {host}"
            self._problems.report(Kind.CERTIFICATE_NAME_MISMATCH, cause, key=listener)
        else:
            self._problems.clear(Kind.CERTIFICATE_NAME_MISMATCH, key=listener)

    def _report(
        self, use: Use, listener: str, certificates: Sequence[_Certificate], *, essential: _Certificate | None
    ) -> None:
        """Update the metric and the problems of one file. `listener` is empty for a file that belongs to no listener.

        Clients fail once the `essential` certificate has expired. If it is None, the file is at most reported as
        expiring.
        """
        now_ms = self._now_ms()
        key = f"{use} {listener}"
        self.expiries_s.pop((use.value, listener), None)
        if certificates:
            self.expiries_s[use.value, listener] = min(certificates).expiry_ms / 1000

        # A file has at most one of the two problems.
        expired: _Certificate | None = None
        expiring: _Certificate | None = None
        if essential is not None and essential.expiry_ms <= now_ms:
            expired = essential
        else:
            due = [certificate for certificate in certificates if certificate.warning_ms <= now_ms]
            expiring = min(due, default=None)
        for kind, certificate in ((Kind.CERTIFICATE_EXPIRED, expired), (Kind.CERTIFICATE_EXPIRING, expiring)):
            if certificate is None:
                self._problems.clear(kind, key=key)
                continue
            verb = "expired" if certificate.expiry_ms <= now_ms else "expires"
            what = f"the certificate '{certificate.subject}' in {_FILE_DESCRIPTIONS[use].format(listener)}"
            self._problems.report(kind, f"{what} {verb} at {format_time(certificate.expiry_ms)}", key=key)


@functools.lru_cache(maxsize=32)
def _parse(pem: bytes, use: Use) -> Sequence[_Certificate]:
    """Return the certificates of a file whose expiry matters. A chain keeps its order."""
    from cryptography import x509  # The import is slow, and only brokers with TLS need it.

    certificates = []
    try:
        for position, parsed in enumerate(x509.load_pem_x509_certificates(pem)):
            start_ms = int(parsed.not_valid_before_utc.timestamp() * 1000)
            expiry_ms = int(parsed.not_valid_after_utc.timestamp() * 1000)
            limit_ms = _MAX_NOTICE_MS if use is Use.SERVER and position == 0 else _MAX_CA_NOTICE_MS
            # Issuers renew long before the last tenth, so a short lifetime alone causes no warning.
            notice_ms = min(limit_ms, (expiry_ms - start_ms) // 10)
            certificates.append(
                _Certificate(expiry_ms, expiry_ms - notice_ms, parsed.subject.rfc4514_string())
            )
    except (ValueError, x509.InvalidVersion) as error:
        logger.warning(
            "the expiry of a %s certificate is unknown, so no warning will precede it: %s", use, error
        )
        return []
    if use is Use.SERVER:
        return certificates
    if len(certificates) > _MAX_PRIVATE_CAS:
        return [max(certificates)]
    # A renewed CA supersedes its former certificate.
    latest_by_subject = {certificate.subject: certificate for certificate in sorted(certificates)}
    return list(latest_by_subject.values())
