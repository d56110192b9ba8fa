"""Reports that DNS does not respond, which otherwise shows only as timeouts of the bucket, other brokers and clients.

The watch judges the lookups that the broker makes anyway. But a broker with open connections makes none, while new clients
already fail. On Kubernetes, the watch therefore also looks up the brokers' headless Service. A pod's name would not do:
the broker's own is in /etc/hosts, and lookups of another would keep an address in DNS caches that a restart outdates.
"""

import asyncio
import contextlib
import re
import socket
from typing import TYPE_CHECKING, Final

from strandline_broker.api.outcomes import REPORT_AFTER_S
from strandline_broker.problems import Kind, Problems
from strandline_cluster.reports.wording import first_names

if TYPE_CHECKING:
    from strandline_cluster.network.name_lookups import NameLookups

CHECK_INTERVAL_S: Final = 10.0
_LOOKUP_WAIT_S: Final = 1.0
# POD.SERVICE.NAMESPACE.svc, with or without the cluster's domain.
_POD_NAME: Final = re.compile(r"[^.]+\.(?P<service>[^.]+\.[^.]+\.svc(\..*)?)")


class DnsWatch:
    """Keeps the problem `DnsFailing` up to date. `own_host` is the host that this broker advertises to other brokers."""

    def __init__(self, lookups: NameLookups, problems: Problems, own_host: str) -> None:
        self._lookups = lookups
        self._problems = problems
        pod_name = _POD_NAME.fullmatch(own_host)
        self._service = pod_name["service"] if pod_name else None

    async def check(self) -> None:
        """Look up the Service, and report the names whose lookups keep failing."""
        if self._service is not None:
            # `NameLookups` records the outcome, even after this timeout.
            with contextlib.suppress(OSError):
                async with asyncio.timeout(_LOOKUP_WAIT_S):
                    await self._lookups.getaddrinfo(self._service, None, type=socket.SOCK_STREAM)
        # The Service stands for its pods. The search for a deleted pod's name continues at servers outside the cluster,
        # which an isolated cluster cannot reach although its own DNS works.
        names = [
            name for name in self._lookups.failing_names(REPORT_AFTER_S) if not self._is_broker_pod(name)
        ]
        # The operator delays restarts if the Service is a subject, so a long list must not omit it.
        names.sort(key=lambda name: name != self._service)
        if names:
            self._problems.report(
                Kind.DNS_FAILING, f"DNS does not respond to lookups of {first_names(names)}", subjects=names
            )
        else:
            self._problems.clear(Kind.DNS_FAILING)

    def _is_broker_pod(self, name: str) -> bool:
        _, _, domain = name.partition(".")
        return domain == self._service
