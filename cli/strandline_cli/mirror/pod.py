"""The process in a Mirror's pod: it runs a copier with the Mirror's current spec, and reports to its status.

The copy does not depend on the API server. While that is unavailable, the copier continues with the last spec.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final, Protocol

from strandline_cli.client.protocol.endpoint import Endpoint
from strandline_cli.errors import CommandError
from strandline_cli.mirror.resource import report_of
from strandline_cli.mirror.resource_report import LagClock, build_report
from strandline_cli.mirror.spec import MirrorSpec
from strandline_cli.mirror.status import MirrorStatus, TopicState
from strandline_cluster.model import MIRROR, Object
from strandline_cluster.store import ClusterStore, NotFound, StoreError
from strandline_operator.controller.mirror_status import REPORT_INTERVAL_S

logger = logging.getLogger(__name__)

POLL_S: Final = 2.0


def mounted_endpoint(directory: Path, side: str) -> Endpoint:
    """Read the Secret of `spec.source` or `spec.target`, which the kubelet keeps current. Raises CommandError."""
    path = directory / side / "client.properties"
    if not path.exists():
        raise CommandError(f"the Secret of spec.{side} does not exist, or has no key {path.name}")
    return Endpoint.from_file(path)


class RunningCopier(Protocol):
    """The part of `Copier` that the pod uses."""

    @property
    def ready(self) -> bool:
        """Whether `status` is meaningful."""
        ...

    async def run(self) -> None:
        """Copy until cancelled."""
        ...

    def remember_promoted(self, names: Collection[str]) -> None:
        """Never create these topics again."""
        ...

    def update(self, spec: MirrorSpec) -> None:
        """Apply a changed spec."""
        ...

    def status(self) -> MirrorStatus:
        """Return the current status."""
        ...


class MirrorPod:
    """Serves the Mirror with one name and UID. A later Mirror of that name gets a pod of its own."""

    def __init__(
        self, store: ClusterStore, name: str, uid: str, make_copier: Callable[[MirrorSpec], RunningCopier]
    ) -> None:
        self._store = store
        self._name = name
        self._uid = uid
        self._make_copier = make_copier
        self._lag_clock = LagClock()
        # The last stored report's phase, findings and counts, and its time on the event loop's clock.
        self._published: object = None
        self._published_at = 0.0
        self._is_store_failing = False

    async def run(self) -> None:
        """Return when the Mirror is deleted. Raises the copier's exceptions, and SpecError."""
        try:
            while (mirror := await self._read()) is None:  # noqa: ASYNC110 - polls the API server
                await asyncio.sleep(POLL_S)
            while True:
                mirror = await self._copy(mirror)
        except NotFound:
            logger.info("Mirror %s was deleted; its topics stay as they are", self._name)

    async def _copy(self, mirror: Object) -> Object:
        """Run one copier, and return the Mirror once it selects something else.

        A new copier reports nothing before it has seen the new selection, so no report claims a spec too early.
        """
        spec = MirrorSpec.from_manifest(mirror)
        copier = self._make_copier(spec)
        topics = report_of(mirror).get("topics", ())
        copier.remember_promoted([entry["name"] for entry in topics if entry["state"] == TopicState.PROMOTED])
        task = asyncio.create_task(copier.run())
        try:
            while not (await asyncio.wait([task], timeout=POLL_S))[0]:
                mirror = await self._read() or mirror
                wanted = MirrorSpec.from_manifest(mirror)
                if dataclasses.replace(wanted, promote=spec.promote) != spec:
                    return mirror
                if wanted != spec:
                    copier.update(spec := wanted)
                if copier.ready:
                    status = copier.status()
                    lag_s = self._lag_clock.measure(status)
                    await self._publish(build_report(status, spec, mirror["metadata"]["generation"], lag_s))
            task.result()
            raise RuntimeError("the copier ended unexpectedly")
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _read(self) -> Object | None:
        """Return the Mirror, or None if the API server is unavailable. Raises NotFound."""
        try:
            mirror = await self._store.get(MIRROR, self._name)
        except NotFound:
            raise
        except StoreError as error:
            self._log_failure(error)
            return None
        if mirror["metadata"]["uid"] != self._uid or mirror["metadata"].get("deletionTimestamp"):
            raise NotFound(self._name)
        return mirror

    async def _publish(self, report: dict[str, Any]) -> None:
        """Store the report if more than its offsets and times changed, or if it is due."""
        now = asyncio.get_running_loop().time()
        counts = ("observedGeneration", "phase", "topicCount", "promotedTopics")
        essence = ([report[name] for name in counts], [entry["reason"] for entry in report["findings"]])
        if essence == self._published and now - self._published_at < REPORT_INTERVAL_S - POLL_S:
            return
        operations = [{"op": "add", "path": "/status/copier", "value": report}]
        try:
            await self._store.patch_if(
                MIRROR, self._name, uid=self._uid, tests=[], operations=operations, subresource="status"
            )
        except StoreError as error:
            self._log_failure(error)
        else:
            self._published, self._published_at, self._is_store_failing = essence, now, False

    def _log_failure(self, error: StoreError) -> None:
        if not self._is_store_failing:
            logger.warning("cannot read or update Mirror %s; retrying: %s", self._name, error)
        self._is_store_failing = True
