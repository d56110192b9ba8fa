"""Leaders compress their responses to followers while the other features and faults continue."""

import random
from typing import TYPE_CHECKING

from tests.simulation.combined.feature import Draft, Feature
from tests.simulation.rack_fetcher import FOLLOWER_READS

from strandline_broker.net.buffers import response_size
from strandline_broker.replica import compression
from strandline_broker.replica.compression import CompressionOffers, CompressionStream

if TYPE_CHECKING:
    from tests.harness.mutation.patching import Patch

    from strandline_broker.net.buffers import Response

STREAM_RULE = "compressed stream breaks"
COMPRESSED = FOLLOWER_READS | {"replica_compression": "true"}
"""Simulated brokers have racks only with follower reads."""
_MAX_BODY_BYTES = 600
"""Simulated records are small. With this limit, they travel in both plain and compressed responses."""


class Compression(Feature):
    """Checks that every compressed response can be read. The checks of all runs compare the replicas."""

    counts = ("compressed responses", "responses too large to compress")

    @staticmethod
    def draw(rng: random.Random, draft: Draft) -> None:
        """Enable compression in most of the schedules that have racks."""
        if FOLLOWER_READS.items() <= draft.settings.items() and rng.random() < 0.75:
            draft.settings |= COMPRESSED

    def patches(self) -> list[Patch]:
        """Count the responses, and report the failures that the return to plain responses would hide."""
        encode, pause = CompressionStream.encode, CompressionOffers.pause

        def counted_encode(
            stream: CompressionStream, plain: Response, correlation_id: int, now: float
        ) -> Response:
            response = encode(stream, plain, correlation_id, now)
            if response is not plain:
                self.journal.count("compressed responses")
            elif response_size(plain) > _MAX_BODY_BYTES:
                self.journal.count("responses too large to compress")
            return response

        def reported_pause(offers: CompressionOffers, leader_id: int, error: Exception) -> None:
            self.journal.violation(STREAM_RULE, str(error))
            pause(offers, leader_id, error)

        return [
            (compression, "MAX_BODY_BYTES", _MAX_BODY_BYTES),
            (CompressionStream, "encode", counted_encode),
            (CompressionOffers, "pause", reported_pause),
        ]
