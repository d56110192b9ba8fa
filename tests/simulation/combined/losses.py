"""Counts of lost records stay within what was deleted, and include the records after an overtaken offset."""

import asyncio
import random
from typing import Any

from tests.simulation import messages
from tests.simulation.combined.compaction import COMPACTED
from tests.simulation.combined.feature import Action, Draft, Feature, World
from tests.simulation.combined.groups import GROUP
from tests.simulation.combined.history import Outcome
from tests.simulation.combined.tiering import TIERED
from tests.simulation.excuses import Excuse
from tests.simulation.frames import ChannelClosed

from strandline_cluster.settings.group_config import JOIN_OFFSET_KEY, LOST_KEY
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey

_ATTEMPTS = 30


class Losses(Feature):
    """Watches the group of `Groups`, whose offsets grow slowly, so that deletions overtake them."""

    counts = ("loss counts checked", "partitions with lost records")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._client = world.new_client("loss-watcher", 0)

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Request the counts during the faults, as scrapes do."""
        draft.add_step(rng, "watch-losses", {"times": rng.randint(1, 4)})

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"watch-losses": self._watch}

    async def _watch(self, details: dict[str, Any]) -> None:
        for _ in range(details["times"]):
            await self._request()
            await asyncio.sleep(2)

    async def _request(self) -> dict[str, str | None]:
        """Return the coordinator's entries, or none if it does not respond."""
        client, key = self._client, ApiKey.DESCRIBE_CONFIGS
        body = {
            "resources": [{"resource_type": 32, "resource_name": GROUP, "configuration_keys": [LOST_KEY]}]
        }
        try:
            await client.refresh()
            response = await client.ask_any(
                lambda cid, name: messages.find_coordinator(cid, name, GROUP), 2.0
            )
            error, coordinator = messages.read_coordinator(response)
            if error:
                return {}
            response = await client.ask(
                coordinator, lambda cid, name: cold.encode_request(key, 4, cid, name, body), 8.0
            )
        except ChannelClosed:
            return {}
        return {row.name: row.value for row in cold.decode_response(key, 4, response)[1].results[0].configs}

    async def inspect(self) -> None:
        """Compare the counts of the recovered cluster with the deletions and commits that clients have sent."""
        history = self.world.history
        for partition in list(self.world.live_partitions((TIERED, COMPACTED))):
            commits = history.commits.get((GROUP, partition.name), ())
            if partition.leader is None or not any(
                commit.acknowledged_at < float("inf") for commit in commits
            ):
                continue
            log_start = partition.leader.log_start_offset
            lost = await self._final_count(*partition.name)
            unread = range(max(commit.offset for commit in commits), log_start)
            at_least = len(
                {
                    write.ack.offset
                    for write in history.writes.values()
                    if write.transaction.outcome is Outcome.COMMITTED
                    and write.ack is not None
                    and write.ack.log == partition.log
                    and write.ack.offset in unread
                }
            )
            at_most = self.journal.delete_requests[partition.name]
            if lost is None or not at_least <= lost <= at_most:
                self.journal.violation(
                    "wrong loss count", f"{partition.log}: {lost} instead of {at_least} to {at_most}"
                )
            elif lost > at_least:
                self.journal.excuse(Excuse.INEXACT_LOSS_COUNT)
            self.journal.count("loss counts checked")
            if lost:
                self.journal.count("partitions with lost records")

    async def _final_count(self, topic: str, index: int) -> int | None:
        for _ in range(_ATTEMPTS):
            entries = await self._request()
            count = entries.get(f"{LOST_KEY}.{topic}-{index}", "0")
            if LOST_KEY in entries and count is not None:
                if f"{JOIN_OFFSET_KEY}.{topic}-{index}" in entries:
                    self.journal.violation(
                        "wrong loss count", f"{topic}-{index} has a commit and a join offset"
                    )
                return int(count)
            await asyncio.sleep(1)
        return None
