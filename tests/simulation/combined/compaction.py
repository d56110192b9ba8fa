"""The log cleaner with a short `delete.retention.ms`, and replicas that are unavailable for longer than that."""

import random
from typing import TYPE_CHECKING, Any

from tests.simulation.combined.checks import committed_transactions
from tests.simulation.combined.feature import Draft, Feature
from tests.simulation.probes import read_batches
from tests.simulation.schedule import BROKERS, TopicPlan

from strandline_broker.replica import compaction
from strandline_broker.replica.partition import Partition
from strandline_cluster.partitions import internal_topics
from strandline_protocol.batch import read_header

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch
    from tests.simulation.combined.feature import World
    from tests.simulation.journal import TopicPartition

COMPACTED = "c"
_INTERNAL_SEGMENT_BYTES = 4_000
_TIMEOUTS = ("OFFLINE_TIMEOUT_S", "CATCH_UP_TIMEOUT_S")


def compacted_config(segment_bytes: int = 500, delete_retention_ms: int = 100) -> dict[str, str]:
    """Return the configuration of a topic that is compacted whenever a segment is sealed."""
    return {
        "min.insync.replicas": "2",
        "cleanup.policy": "compact",
        "internal.segment.bytes": str(segment_bytes),
        "delete.retention.ms": str(delete_retention_ms),
        "min.cleanable.dirty.ratio": "0.01",
    }


def draw_compacted_config(rng: random.Random) -> dict[str, str]:
    """Draw the configuration of a compacted topic."""
    return compacted_config(rng.choice((500, 900)), rng.choice((1, 100, 1_500)))


CLEANER_SETTINGS = {"log_cleaner_enable": "true", "log_cleaner_backoff_ms": "700"}


class Compaction(Feature):
    """Adds a compacted topic. `Records` checks its keys."""

    counts = ("tombstones removed", "markers removed", "compacted logs copied again")

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._marker_offsets: dict[TopicPartition, set[int]] = {}

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Draw the topic, and usually one long outage of a broker."""
        draft.topics.append(TopicPlan(COMPACTED, 1, draw_compacted_config(rng)))
        draft.settings |= CLEANER_SETTINGS
        if rng.random() < 0.6:
            outage = {"node": rng.randrange(BROKERS), "down": round(rng.uniform(6, 14), 3)}
            draft.add_step(rng, rng.choice(("kill", "stop")), outage)
        # With the real timeouts, a leader would wait for its followers longer than a schedule lasts.
        if rng.random() < 0.8:
            draft.constants["OFFLINE_TIMEOUT_S"] = rng.choice((0.0, 0.0, 3.0))
            draft.constants["CATCH_UP_TIMEOUT_S"] = rng.choice((0.001, 3.0))

    def after_start_over(self, partition: Partition, offset: int) -> None:
        """Count the discarded logs of compacted topics."""
        self.journal.count("compacted logs copied again", partition.log.config.compact)

    def after_marker(self, partition: Partition, offset: int) -> None:
        """Record where markers were written."""
        log = (self.journal.label(partition.topic, partition.topic_id), partition.index)
        self._marker_offsets.setdefault(log, set()).add(offset)

    def patches(self) -> list[Patch]:
        """Give internal topics small segments, so that they are compacted too."""
        internal_config, constants = internal_topics._compacted, self.world.schedule.constants

        def small_segments(*args: Any) -> dict[str, str]:
            return internal_config(*args) | {"internal.segment.bytes": str(_INTERNAL_SEGMENT_BYTES)}

        return [
            (internal_topics, "_compacted", small_segments),
            *((compaction, name, constants[name]) for name in _TIMEOUTS if name in constants),
        ]

    async def inspect(self) -> None:
        """Count the markers and tombstones that the cleaner removed from each leader's log."""
        history = self.world.history
        committed = committed_transactions(history)
        for partition in self.world.live_partitions():
            leader = partition.leader
            if leader is None or not leader.log.config.compact or partition.log not in self._marker_offsets:
                continue
            headers = map(read_header, read_batches(leader, leader.high_watermark).values())
            present = {
                offset for h in headers if h.record_count for offset in range(h.base_offset, h.next_offset)
            }
            acknowledged = history.acknowledged(partition.log)
            # A marker that was truncated after a leader change has given its offset to a record.
            markers = self._marker_offsets.pop(partition.log) - {ack.offset for ack, _ in acknowledged}
            self.journal.count("markers removed", sum(o < leader.high_watermark for o in markers - present))
            last = {write.key: (ack, write) for ack, write in acknowledged if write.transaction in committed}
            removed = sum(write.tombstone and ack.offset not in present for ack, write in last.values())
            self.journal.count("tombstones removed", removed)
