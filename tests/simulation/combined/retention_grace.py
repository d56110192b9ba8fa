"""A typo in a Topic's `retention.ms`, which is reverted within the Cluster's grace period."""

import asyncio
import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.feature import Action, Draft, LastingFeature
from tests.simulation.combined.tiering import QUIET_TOPIC

from strandline_cluster.model import CLUSTER, PARTITION_SET, TOPIC, PartitionSet
from strandline_cluster.settings.retention_grace import PERIOD_FIELD, grace_period_ms

if TYPE_CHECKING:
    from tests.simulation.combined.checks import Finding

    from strandline_cluster.model import Object

RULE = "typo applied"
_TYPO = "365"
_PATH = "/spec/config/retention.ms"
# No schedule lasts this long.
_PERIOD = "7d"
_POLL_S = 0.25


class RetentionGrace(LastingFeature):
    """No slice may get the mistyped value. `Records` checks that the topic keeps its records."""

    counts = ("shorter retentions delayed",)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw at most one typo. The period would delay a change of policy, and a restored store could lack it."""
        changes_policy = any(step.kind == "change-policy" for step in draft.steps)
        if rng.random() < 0.6 and not changes_policy and "store" not in draft.rollbacks:
            draft.add_step(rng, "mistype-retention", {"lasts": round(rng.uniform(1, 8), 3)})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"mistype-retention": self.lasting(self._mistype)}

    async def _mistype(self, details: dict[str, Any]) -> None:
        cluster = self.world.cluster
        self._patch(CLUSTER, cluster.name, {"op": "add", "path": f"/spec/{PERIOD_FIELD}", "value": _PERIOD})
        # The watches of Clusters and Topics are not ordered, so the period protects only later changes.
        while not all(
            grace_period_ms(host.controller.view) for host in cluster.controllers if host.controller
        ):
            await asyncio.sleep(_POLL_S)
        self.journal.event(f"{QUIET_TOPIC.name} gets retention.ms={_TYPO}")
        self._patch(TOPIC, QUIET_TOPIC.name, {"op": "add", "path": _PATH, "value": _TYPO})
        await asyncio.sleep(details["lasts"])
        self.journal.event(f"the retention of {QUIET_TOPIC.name} is reverted")
        self._patch(TOPIC, QUIET_TOPIC.name, {"op": "remove", "path": _PATH})

    def _patch(self, kind: str, name: str, operation: dict[str, Any]) -> None:
        server = self.world.cluster.server
        server.patch_if(kind, name, server.get(kind, name)["metadata"]["uid"], [], [operation], None)

    def store_changed(self, kind: str, old: Object | None, new: Object | None) -> None:
        """Check every version of the topic's slice, because a broker may see any of them."""
        if (
            kind != PARTITION_SET
            or old is None
            or new is None
            or new["spec"]["topicName"] != QUIET_TOPIC.name
        ):
            return
        before, after = PartitionSet.from_object(old), PartitionSet.from_object(new)
        if after.config.get("retention.ms") == _TYPO:
            self.journal.violation(RULE, f"{after.name} has retention.ms={_TYPO} within the grace period")
        if after.pending_retention and not before.pending_retention:
            self.journal.count("shorter retentions delayed")

    def pending(self) -> Iterator[Finding]:
        """The revert must cancel the change."""
        yield from super().pending()
        for part in self.world.cluster.partition_sets():
            if part.pending_retention:
                yield "stuck", f"{part.name} still has a pending retention"
