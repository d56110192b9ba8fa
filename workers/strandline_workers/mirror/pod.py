"""The process in a Mirror's pod: it runs a copier with the Mirror's current spec, and reports to its status.

`MirrorPod` passes a change of `spec.promote` to the running copier, and replaces the copier after any other change of the
spec. It also publishes the copier's status in the resource, where `strandline mirror status` reads it.
"""

import asyncio
import dataclasses
import logging
from collections.abc import Callable

from strandline_cluster.model import Object
from strandline_cluster.reports.workers import COPIER
from strandline_cluster.stores.store import ClusterStore, NotFound
from strandline_workers.mirror.copier import Copier
from strandline_workers.mirror.resource import report_of
from strandline_workers.mirror.resource_report import LagClock, build_report, recorded_promotions
from strandline_workers.mirror.spec import MirrorSpec
from strandline_workers.pod import POLL_S, ServedResource

logger = logging.getLogger(__name__)


class MirrorPod:
    """Serves the Mirror with one name and UID. A later Mirror of that name gets a pod of its own."""

    def __init__(
        self, store: ClusterStore, name: str, uid: str, make_copier: Callable[[MirrorSpec], Copier]
    ) -> None:
        self._mirror = ServedResource(
            store, COPIER, name, uid, urgent_fields=("topicCount", "promotedTopics")
        )
        self._make_copier = make_copier
        self._lag_clock = LagClock()
        # The topics that earlier copiers of this Mirror have seen promoted. A later copier must not create them again.
        self._promoted_names: set[str] = set()

    async def run(self) -> None:
        """Return when the Mirror is deleted. Raises the copier's exceptions, and SpecError."""
        try:
            mirror = await self._mirror.first_read()
            self._promoted_names = recorded_promotions(report_of(mirror))
            while True:
                mirror = await self._copy(mirror)
        except NotFound:
            logger.info("Mirror %s was deleted; its topics stay as they are", self._mirror.name)

    async def _copy(self, mirror: Object) -> Object:
        """Run one copier until a change of the spec requires a new one, and return the changed Mirror.

        A report names the generation of the spec that it describes. A new copier is not `ready` before it has looked
        for the newly selected topics, so no report can pair the new generation with the old selection.
        """
        spec = MirrorSpec.from_manifest(mirror)
        copier = self._make_copier(spec)
        copier.remember_promoted(self._promoted_names)
        task = asyncio.create_task(copier.run())
        try:
            while True:
                finished, _ = await asyncio.wait([task], timeout=POLL_S)
                if finished:
                    break
                mirror = await self._mirror.read() or mirror
                new_spec = MirrorSpec.from_manifest(mirror)
                # The running copier can apply a change of `promote`. Any other change needs a new copier.
                has_new_selection = dataclasses.replace(new_spec, promote=spec.promote) != spec
                if has_new_selection:
                    self._promoted_names = copier.promoted_names()
                    return mirror
                if new_spec != spec:
                    spec = new_spec
                    copier.update(spec)
                if copier.ready:
                    await self._publish(copier, spec, mirror["metadata"]["generation"])
            task.result()
            raise RuntimeError("the copier ended unexpectedly")
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def _publish(self, copier: Copier, spec: MirrorSpec, generation: int) -> None:
        status = copier.status()
        lag_s = self._lag_clock.measure(status)
        await self._mirror.publish(build_report(status, spec, generation, lag_s, copier.promoted_names()))
