"""The process in a Table's pod: it runs a writer with the current spec and Secrets, and reports to the Table's status.

The *writer* copies a topic into an Iceberg table. It blocks, so it runs in a thread, while the event loop polls the
Table and the mounted Secrets. When either changes, the pod stops the writer, which commits its rows, and starts a new
one.

The pod also publishes the writer's latest *report* in the Table's status. A report has the time at which the writer
produced it, not the time of publication. If the writer hangs, its report therefore becomes visibly stale.

This module can be imported without the optional dependencies of the extra `iceberg`, so that a pod with the wrong image
can report that.
"""

import asyncio
import contextlib
import hashlib
import logging
import os
import threading
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from strandline_client.errors import CommandError
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.settings import read_properties
from strandline_cluster.model import Object
from strandline_cluster.model.table import TableIdentity, TableSpec, TableSpecError, TableStatus
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.workers import WRITER
from strandline_cluster.stores.store import ClusterStore, NotFound
from strandline_operator.kubernetes.worker_pod import COPIED_FROM_VARIABLE, volume_name
from strandline_workers.extras import require_iceberg
from strandline_workers.pod import POLL_S, ServedResource, mounted_endpoint, mounted_file
from strandline_workers.table.access import Access
from strandline_workers.table.resource_report import Reporter, report_without_writer

logger = logging.getLogger(__name__)

EXTRA_MISSING: Final = "ExtraMissing"
"""The reason in the report of a pod whose image lacks the extra `iceberg`."""

WriteTable = Callable[
    [TableSpec, TableIdentity, Access, threading.Event, Callable[[TableStatus], None]], object
]
"""The signature of `writer.write_table`."""


@dataclass(frozen=True)
class Connections:
    """What the operator gives a pod to reach the cluster, the catalog and the schema registry."""

    secrets: Path
    """The directory with one subdirectory for each Secret."""
    server: str | None = None
    """The cluster's address, if the Table has no Secret for it."""
    reserved_location: str | None = None
    """The location of the cluster's tiered storage, under which no table may be stored."""
    copied_from: str | None = field(default_factory=lambda: os.environ.get(COPIED_FROM_VARIABLE))
    """See `Access.copied_from`."""

    def access(self, spec: TableSpec) -> Access:
        """Return the means by which a writer with this spec reaches the cluster, the catalog and the registry."""
        registry = self.secrets / volume_name("values.schemaRegistry") / "registry.properties"
        return Access(
            source=self._source,
            catalog=self._catalog,
            registry_properties=registry if spec.values.registry_secret else None,
            reserved_location=self.reserved_location,
            allows_local_files=False,
            copied_from=self.copied_from,
        )

    def digest(self) -> bytes:
        """Return a hash of the mounted Secrets, which changes whenever one of their keys is added, changed or removed."""
        digest = hashlib.sha256()
        for path in sorted(self.secrets.glob("*/*")):
            # Skip what cannot be read: the kubelet keeps its own directories here, and may remove a key at any time.
            with contextlib.suppress(OSError):
                digest.update(hashlib.sha256(path.read_bytes()).digest() + bytes(path))
        return digest.digest()

    def _source(self) -> Endpoint:
        return Endpoint(self.server) if self.server else mounted_endpoint(self.secrets, "source")

    def _catalog(self) -> dict[str, str]:
        path = mounted_file(self.secrets, "catalog", "catalog.properties")
        try:
            properties = read_properties(path)
        except ValueError as error:
            raise CommandError(f"the key {path.name} in the Secret of spec.catalog: {error}") from None
        if properties.get("uri", "").startswith("sqlite") or properties.get("type") == "in-memory":
            raise CommandError(
                "the Secret of spec.catalog names a local catalog, which would be lost with the pod; set `uri` to "
                "a REST catalog"
            )
        return properties


def import_writer() -> WriteTable:
    """Return `write_table`. Raises CommandError without the extra `iceberg`."""
    require_iceberg()
    from strandline_workers.table.writer import write_table

    return write_table


class _Run:
    """One call of `write_table` in a thread."""

    def __init__(
        self, write: WriteTable, table: Object, spec: TableSpec, access: Access, now_ms: Callable[[], int]
    ) -> None:
        self._reporter = Reporter(table["metadata"]["generation"], spec.commit_interval_ms)
        self._now_ms = now_ms
        self._stop = threading.Event()
        # Only the writer's thread assigns the report, and it never changes one that it has assigned.
        self._report: dict[str, Any] | None = None
        identity = TableIdentity.from_manifest(table)
        self._call = asyncio.create_task(
            asyncio.to_thread(write, spec, identity, access, self._stop, self._observe)
        )

    def report(self) -> dict[str, Any] | None:
        """Return the newest report, if there is one. Raises CommandError if the writer has ended."""
        if self._call.done():
            raise CommandError("the writer ended unexpectedly; report this as a bug")
        return self._report

    async def stop(self) -> None:
        """Return when the writer has committed its rows. Raises CommandError if it has crashed."""
        self._stop.set()
        await asyncio.wait([self._call])
        error = self._call.exception()
        if error is not None:
            # The log's last line appears in the status, and a library's message may quote credentials.
            logger.error("the writer failed at:\n%s", "".join(traceback.format_tb(error.__traceback__)))
            raise CommandError(
                f"the writer failed with {type(error).__name__}; report this with the pod's log"
            )

    def _observe(self, status: TableStatus) -> None:
        """Turn the writer's status into the newest report. This runs in the writer's thread."""
        self._report = self._reporter.observe(status, self._now_ms())


class TablePod:
    """Runs writers for one Table until it is deleted. The UID tells it apart from a later Table of the same name."""

    def __init__(
        self,
        store: ClusterStore,
        name: str,
        uid: str,
        connections: Connections,
        *,
        load_writer: Callable[[], WriteTable] = import_writer,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        poll_s: float = POLL_S,
    ) -> None:
        self._table = ServedResource(store, WRITER, name, uid, urgent_fields=())
        self._connections = connections
        self._load_writer = load_writer
        self._now_ms = now_ms
        self._poll_s = poll_s

    async def run(self) -> None:
        """Return when the Table is deleted. Raises CommandError if the writer crashes."""
        try:
            table = await self._table.first_read()
            while True:
                table = await self._serve(table)
        except NotFound:
            logger.info("Table %s was deleted; its Iceberg table stays as it is", self._table.name)

    async def _serve(self, table: Object) -> Object:
        """Run one writer, or report why none can run. Return the Table once its spec or a Secret has changed."""
        digest = self._connections.digest()
        try:
            spec = TableSpec.from_manifest(table)
            write = self._load_writer()
        except TableSpecError as error:
            return await self._stall(table, digest, Reason.INVALID_CONFIG, str(error))
        except CommandError:
            message = (
                "the writer's image lacks the extra `iceberg`; build one with `make image-iceberg`, and set the "
                "chart's value tables.image"
            )
            return await self._stall(table, digest, EXTRA_MISSING, message)
        run = _Run(write, table, spec, self._connections.access(spec), self._now_ms)
        try:
            return await self._report_until_change(table, digest, run.report)
        finally:
            await run.stop()

    async def _stall(self, table: Object, digest: bytes, reason: str, message: str) -> Object:
        """Report why no writer can start, until the spec or a Secret changes. Return the current Table."""
        logger.error("%s", message)
        generation = table["metadata"]["generation"]
        return await self._report_until_change(
            table, digest, lambda: report_without_writer(generation, reason, message, self._now_ms())
        )

    async def _report_until_change(
        self, table: Object, digest: bytes, current_report: Callable[[], dict[str, Any] | None]
    ) -> Object:
        """Keep publishing `current_report` until the spec or a Secret changes, and return the current Table.

        `digest` is the hash of the Secrets that the caller started with.
        """
        while True:
            await asyncio.sleep(self._poll_s)
            current = await self._table.read() or table
            if current["metadata"]["generation"] != table["metadata"]["generation"]:
                logger.info("the spec has changed; restarting the writer")
                return current
            if self._connections.digest() != digest:
                logger.info("a Secret has changed; restarting the writer")
                return current
            report = current_report()
            if report is not None:
                await self._table.publish(report)
