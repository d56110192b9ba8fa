"""What the pods of Mirrors and Tables share: they read their resource and its Secrets, and report to its status.

A Mirror copies topics from another cluster, and a Table writes a topic to an Iceberg table. Each of these Kubernetes
resources is served by a process in its own pod, called a *worker*. The worker starts through `serve_in_pod`, and reads
its credentials from Secrets that are mounted as files. It then polls its resource through `ServedResource`, and writes
a *report* of its progress and problems into the resource's status.

The work does not depend on the API server. While that is unavailable, a worker continues with the last spec.
"""

import asyncio
import contextlib
import logging
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

from strandline_client.errors import CommandError
from strandline_client.kafka.endpoint import Endpoint
from strandline_cluster.model import Object
from strandline_cluster.network.name_lookups import NameLookups
from strandline_cluster.reports.workers import REPORT_INTERVAL_S, WorkerKind
from strandline_cluster.stores.store import ClusterStore, NotFound, StoreError

logger = logging.getLogger(__name__)

POLL_S: Final = 2.0
"""The pause between two reads of the worker's resource."""


def mounted_file(directory: Path, field: str, key: str) -> Path:
    """Return the file with a key of the Secret of `spec.<field>`, which the kubelet keeps current. Raises CommandError."""
    path = directory / field / key
    if not path.exists():
        raise CommandError(f"the Secret of spec.{field} does not exist, or has no key {key}")
    return path


def mounted_endpoint(directory: Path, field: str) -> Endpoint:
    """Read the client settings in the Secret of `spec.<field>`. Raises CommandError."""
    return Endpoint.from_file(mounted_file(directory, field, "client.properties"))


def serve_in_pod(work: Callable[[ClusterStore], Awaitable[None]]) -> None:
    """Run `work` with the store of the pod's namespace, and return at SIGTERM. Raises CommandError."""
    from strandline_cluster.stores.kubernetes_store import open_kubernetes_store

    logging.basicConfig(
        level=logging.WARNING, format="%(asctime)s %(levelname)s %(message)s", stream=sys.stderr
    )
    logging.getLogger("strandline_workers").setLevel(logging.INFO)

    async def run() -> None:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        NameLookups().install()
        store = await open_kubernetes_store(None)
        try:
            await work(store)
            # The kubelet would restart a process that exits. Kubernetes deletes the pod with its resource.
            await asyncio.Event().wait()
        finally:
            await store.close()

    try:
        with contextlib.suppress(asyncio.CancelledError):
            asyncio.run(run())
    except StoreError as error:
        raise CommandError(str(error)) from None


class ServedResource:
    """Reads the resource that this worker serves, and writes reports to its status.

    A resource that is deleted and created again keeps its name, but gets a new UID and a pod of its own. This worker
    must not act on that resource, so both reads and writes check the UID.
    """

    def __init__(
        self, store: ClusterStore, worker: WorkerKind, name: str, uid: str, urgent_fields: Sequence[str]
    ) -> None:
        """`urgent_fields` names further fields of a report whose change `publish` must store immediately."""
        self.name = name
        self._store = store
        self._worker = worker
        self._uid = uid
        self._urgent_fields = ("observedGeneration", "phase", *urgent_fields)
        # The urgent parts of the last stored report, and its time on the event loop's clock.
        self._published_urgent_parts: object = None
        self._published_at = 0.0
        self._is_store_failing = False

    async def first_read(self) -> Object:
        """Return the resource as soon as the API server responds. Raises NotFound."""
        while True:
            resource = await self.read()
            if resource is not None:
                return resource
            await asyncio.sleep(POLL_S)

    async def read(self) -> Object | None:
        """Return the resource, or None if the API server is unavailable. Raises NotFound."""
        try:
            resource = await self._store.get(self._worker.kind, self.name)
        except NotFound:
            raise
        except StoreError as error:
            self._log_failure(error)
            return None
        if resource["metadata"]["uid"] != self._uid or resource["metadata"].get("deletionTimestamp"):
            raise NotFound(self.name)
        return resource

    async def publish(self, report: dict[str, Any]) -> None:
        """Write a report to the resource's status, unless it is too soon after a similar report.

        To limit the load on the API server, a report is normally stored about every `REPORT_INTERVAL_S`. It is stored
        immediately if an *urgent* part differs from the last stored report: the observed generation, the phase, the
        reasons of the findings, or one of the worker's urgent fields. A failed write is logged, and the next call
        retries.
        """
        now = asyncio.get_running_loop().time()
        reasons = [entry["reason"] for entry in report["findings"]]
        urgent_parts = ([report.get(name) for name in self._urgent_fields], reasons)
        is_due = now - self._published_at >= REPORT_INTERVAL_S - POLL_S
        if urgent_parts == self._published_urgent_parts and not is_due:
            return
        operations = [{"op": "add", "path": f"/status/{self._worker.role}", "value": report}]
        try:
            await self._store.patch_if(
                self._worker.kind,
                self.name,
                uid=self._uid,
                tests=[],
                operations=operations,
                subresource="status",
            )
        except StoreError as error:
            self._log_failure(error)
        else:
            self._published_urgent_parts = urgent_parts
            self._published_at = now
            self._is_store_failing = False

    def _log_failure(self, error: StoreError) -> None:
        """Log only the first failure since the last stored report, so that an outage does not flood the log."""
        if not self._is_store_failing:
            logger.warning("cannot read or update %s %s; retrying: %s", self._worker.kind, self.name, error)
        self._is_store_failing = True
