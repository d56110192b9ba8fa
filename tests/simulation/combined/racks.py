"""Consumers with an explicit or inferred rack read from a follower while the other features and faults continue."""

import asyncio
import random
from typing import TYPE_CHECKING, Any

from tests.checks.committed_reads import read_committed
from tests.simulation.combined.feature import Action, Draft, Feature
from tests.simulation.rack_fetcher import FOLLOWER_READS, RackFetcher, rack_of
from tests.simulation.schedule import BROKERS, Step

from strandline_broker.api.follower_reads import OVERDUE_WITH_STORE_S
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from tests.simulation.messages import Fetched

RULE = "consumer stays on a stale follower"
_MAX_STARVED_S = OVERDUE_WITH_STORE_S + 2
_ADDRESS = "192.0.2.7"


def subnet_near(broker_id: int) -> dict[str, str]:
    """Return the broker setting that puts the consumers without a rack into a broker's rack."""
    return {"rack_subnets": f"{rack_of(broker_id)}={_ADDRESS}/32"}


class Racks(Feature):
    """Checks that no follower starves a consumer. `Records` checks that none delivers an aborted record."""

    counts = (
        "follower reads",
        "follower reads by subnet",
        "consumers sent back",
        "consumers at a former leader",
    )

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Give half of the schedules follower reads. The consumers share the rack of the sick broker, if there is one."""
        if rng.random() < 0.5:
            sick_ids = [step.details["node"] for step in draft.steps if step.kind == "sicken"]
            near_id = rng.choice(sick_ids or range(BROKERS))
            draft.settings |= FOLLOWER_READS | subnet_near(near_id)
            draft.steps.append(Step(1.0, "read-in-rack", {"near": near_id}))

    def actions(self) -> dict[str, Action]:
        """See `Feature.actions`."""
        return {"read-in-rack": self._start_consumers}

    async def _start_consumers(self, details: dict[str, Any]) -> None:
        for number, topic in enumerate(self.world.schedule.topics):
            client = self.world.new_client("rack-reader", number)
            client.process.spawn(self._consume(RackFetcher(client, (topic.name, 0), details["near"])))
            if "rack_subnets" in self.world.schedule.settings:
                client = self.world.new_client(_ADDRESS, number)
                client.process.spawn(self._consume(RackFetcher(client, (topic.name, 0), None)))

    async def _consume(self, fetcher: RackFetcher) -> None:
        client = fetcher.client
        offset, starved_since = 0, client.loop.time()
        while not client.stopping:
            await asyncio.sleep(client.rng.uniform(0.1, 0.7))
            fetched = await fetcher.fetch(offset)
            if fetched is None or not self._is_starved(fetcher, fetched, offset):
                starved_since = client.loop.time()
            elif client.loop.time() - starved_since > _MAX_STARVED_S:
                self.journal.violation(
                    RULE, f"{fetcher.partition} at {offset} on broker {fetcher.preferred_id}"
                )
                return
            if fetched is not None:
                offset = self._deliver(fetched, offset)

    def _is_starved(self, fetcher: RackFetcher, fetched: Fetched, offset: int) -> bool:
        """Return whether a broker outside the ISR has sent nothing at all, although the leader has records."""
        if fetcher.preferred_id is None or len(fetched.records) or fetched.preferred_replica >= 0:
            return False
        live = next(self.world.live_partitions([fetched.topic]), None)
        if live is None or live.leader is None:
            return False
        return fetcher.preferred_id not in live.state.isr_ids and live.leader.last_stable_offset > offset

    def _deliver(self, fetched: Fetched, offset: int) -> int:
        """Add the records to the history, and return the next offset."""
        if fetched.error == ErrorCode.OFFSET_OUT_OF_RANGE:
            return max(fetched.log_start, 0)
        records, next_offset = read_committed(fetched.records, fetched.aborted, offset)
        for seen in records:
            self.world.history.delivered.setdefault(
                seen.id, f"a rack's consumer of {fetched.topic} at {seen.offset}"
            )
        return next_offset
