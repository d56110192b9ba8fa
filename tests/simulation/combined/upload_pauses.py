"""Switches the uploads of a topic off and on. `Tiering`, `Records` and `Restore` check that no record is lost."""

import asyncio
import contextlib
import random
from typing import Any

from tests.simulation.combined.compaction import COMPACTED
from tests.simulation.combined.feature import Action, Draft, LastingFeature
from tests.simulation.combined.tiering import TIERED

from strandline_cluster.model import TOPIC
from strandline_cluster.stores.store import StoreError

_OFF_AND_ON = {"remote.storage.enable": ("false", "true"), "remote.log.copy.disable": ("true", "false")}
_LOCAL_LIMIT = "local.retention.bytes"
_RETRY_S = 0.25


class UploadPauses(LastingFeature):
    """Pauses the uploads of the tiered or the compacted topic with one of the two settings."""

    counts = ("uploads paused",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw at most one pause. Rollbacks have none, because a restored store could make the pause permanent."""
        if rng.random() < 0.3 and not draft.rollbacks:
            details = {
                "topic": rng.choice((TIERED, COMPACTED)),
                "setting": rng.choice(list(_OFF_AND_ON)),
                "lasts": round(rng.uniform(1, 8), 3),
            }
            draft.add_step(rng, "pause-uploads", details)

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"pause-uploads": self.lasting(self._pause)}

    async def _pause(self, details: dict[str, Any]) -> None:
        topic, setting = details["topic"], details["setting"]
        off, on = _OFF_AND_ON[setting]
        paused, resumed = {setting: off}, {setting: on}
        config = next(plan.config for plan in self.world.schedule.topics if plan.name == topic)
        if setting == "remote.log.copy.disable" and _LOCAL_LIMIT in config:
            # The controller rejects this setting for a topic with a local limit.
            paused[_LOCAL_LIMIT], resumed[_LOCAL_LIMIT] = "-2", config[_LOCAL_LIMIT]
        await self._configure(topic, paused)
        self.journal.count("uploads paused")
        await asyncio.sleep(details["lasts"])
        await self._configure(topic, resumed)

    async def _configure(self, topic: str, config: dict[str, str]) -> None:
        store = self.world.cluster.admin_store()
        operations = [
            {"op": "add", "path": f"/spec/config/{name}", "value": value} for name, value in config.items()
        ]
        self.journal.event(f"{topic} gets {config}")
        while True:
            with contextlib.suppress(StoreError):
                uid = (await store.get(TOPIC, topic))["metadata"]["uid"]
                await store.patch_if(TOPIC, topic, uid=uid, tests=[], operations=operations)
                return
            await asyncio.sleep(_RETRY_S)
