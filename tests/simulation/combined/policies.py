"""Changes of the compacted topic's `cleanup.policy`, and outages of the bucket during which it loses tombstones."""

import asyncio
import contextlib
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.compaction import COMPACTED
from tests.simulation.combined.feature import Action, Draft, Feature, World

from strandline_broker.tiering import archiver
from strandline_cluster.model import TOPIC
from strandline_cluster.stores.store import StoreError

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.checks import Finding

_KEEP_TOMBSTONES = "KEEP_TOMBSTONES_S"
_RETRY_S = 0.25


class Policies(Feature):
    """Gives the compacted topic another policy for a while. `Records` and `Restore` check its keys."""

    counts = ("cleanup policies changed",)

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._is_changed = False

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw a period in which the topic is offloaded, or in which DeleteRecords can remove its oldest records."""
        # With the real timeout, the cleaner would wait for the bucket longer than a schedule lasts.
        draft.constants[_KEEP_TOMBSTONES] = rng.choice((0.0, 0.0, 30.0))
        if rng.random() < 0.5:
            details = {
                "policy": rng.choice(("delete", "compact,delete")),
                "lasts": round(rng.uniform(1, 8), 3),
                "share": rng.choice((0, round(rng.uniform(0.2, 1), 2))),
            }
            draft.add_step(rng, "change-policy", details)

    def patches(self) -> list[Patch]:
        """See `Feature.patches`."""
        constants = self.world.schedule.constants
        return (
            [(archiver, _KEEP_TOMBSTONES, constants[_KEEP_TOMBSTONES])]
            if _KEEP_TOMBSTONES in constants
            else []
        )

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"change-policy": self._change_policy}

    async def _change_policy(self, details: dict[str, Any]) -> None:
        self._is_changed = True
        await self._configure(
            self._own_config | {"cleanup.policy": details["policy"], "local.retention.bytes": "600"}
        )
        self.journal.count("cleanup policies changed")
        await asyncio.sleep(details["lasts"])
        if details["share"]:
            log = (COMPACTED, 0)
            end = max((ack.offset for ack, _ in self.world.history.acknowledged(log)), default=0)
            await self.world.admin.delete_below(log, round(details["share"] * end))
        await self._change_back()

    @property
    def _own_config(self) -> dict[str, str]:
        return next(topic.config for topic in self.world.schedule.topics if topic.name == COMPACTED)

    async def _change_back(self) -> None:
        await self._configure(self._own_config)
        self._is_changed = False

    def faults_ended(self) -> None:
        """Finish a change that the end of the faults has cancelled."""
        if self._is_changed:
            cluster = self.world.cluster
            self._task = cluster.loop.create_task(self._change_back(), context=cluster.context)

    async def _configure(self, config: dict[str, str]) -> None:
        store = self.world.cluster.admin_store()
        operations = [{"op": "add", "path": "/spec/config", "value": config}]
        self.journal.event(f"{COMPACTED} gets the policy {config['cleanup.policy']}")
        while True:
            with contextlib.suppress(StoreError):
                uid = (await store.get(TOPIC, COMPACTED))["metadata"]["uid"]
                await store.patch_if(TOPIC, COMPACTED, uid=uid, tests=[], operations=operations)
                return
            await asyncio.sleep(_RETRY_S)

    def pending(self) -> Iterator[Finding]:
        """Wait until every replica of the topic is compacted again."""
        for partition in self.world.live_partitions():
            replicas = partition.in_sync.values() if partition.name[0] == COMPACTED else ()
            if any(self._is_changed or not replica.log.config.only_compact for replica in replicas):
                yield "stuck", f"{COMPACTED} does not have its own policy again"
