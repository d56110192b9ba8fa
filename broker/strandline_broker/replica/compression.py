"""Decides which responses to followers are compressed (`replica_compression`).

Clouds charge for traffic between zones. A follower therefore offers to accept compressed responses from a leader in another
rack. The leader may still send any response plain, and does so whenever compression would take too long or save too little.
`strandline_protocol.fetch_compression` has the codec. A broker without the setting creates none of these objects.

The leader reads all file ranges before it feeds the compressor. It always sends a compressed response, even one that has
grown, because later responses refer to it. A stream lasts as long as its connection, also across a reauthentication or a
new fetch session. Requests stay plain, because they are a small part of the bytes, but would double the number of calls
to zstd.

See docs/design/network.md#compressed-replication.
"""

import logging
import math
from typing import TYPE_CHECKING, Final

from strandline_broker.net.buffers import Response, response_size
from strandline_broker.replica.throttle import TokenBucket
from strandline_protocol.fetch_compression import MAX_BODY_BYTES, PLAIN_HEADER_BYTES, ResponseCompressor
from strandline_protocol.file_range import FileRange

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

MIN_BODY_BYTES: Final = 64
"""A smaller body has no partition, and would save less than the longer header costs."""
MAX_BYTES_PER_S: Final = 10_000_000
"""The most that one broker compresses. A limit in bytes, unlike one in CPU time, keeps simulations deterministic."""
BURST_BYTES: Final = 1 << 20
SAMPLE_BYTES: Final = 1 << 20
"""A connection checks its saving each time that it has compressed this many bytes."""
MIN_SAVING: Final = 0.15
BYPASS_BYTES: Final = 16 << 20
"""How much a connection sends plain after a sample has shrunk by less than `MIN_SAVING`."""
PAUSE_AFTER_FAILURE_S: Final = 600.0
"""How long a follower accepts only plain responses from a leader whose response it could not decompress."""


class CompressionOffers:
    """Decides from which leaders this broker accepts compressed responses."""

    def __init__(self, broker_id: int, view: ClusterView, clock: Clock) -> None:
        self._broker_id = broker_id
        self._view = view
        self._clock = clock
        # Monotonic times by leader id. A pause outlasts the leader's fetcher, which ends whenever its partitions move.
        self._paused_until: dict[int, float] = {}

    def accepts_from(self, leader_id: int) -> bool:
        """Return whether the next Fetch to a leader offers compression. Racks can change while brokers run."""
        if self._paused_until and self._clock.monotonic() < self._paused_until.get(leader_id, -math.inf):
            return False
        leases = self._view.leases
        own, leader = leases.get(self._broker_id), leases.get(leader_id)
        if own is None or leader is None:
            return False
        are_racks_known = bool(own.rack and leader.rack)
        return are_racks_known and own.rack != leader.rack

    def pause(self, leader_id: int, error: Exception) -> None:
        """Stop offering compression to a leader for a while, so that a repeating failure cannot stall replication."""
        self._paused_until[leader_id] = self._clock.monotonic() + PAUSE_AFTER_FAILURE_S
        logger.warning(
            "fetching from broker %d without compression for %.0f minutes; if this repeats, check the network and the "
            "memory of both nodes, or disable replica_compression: %s",
            leader_id,
            PAUSE_AFTER_FAILURE_S / 60,
            error,
        )


class LeaderCompression:
    """The rate limit and the metrics that the connections of all followers share."""

    def __init__(self, now: float) -> None:
        self._budget = TokenBucket(BURST_BYTES / MAX_BYTES_PER_S)
        self._budget.set_rate(MAX_BYTES_PER_S, now)
        self.input_bytes = 0
        """The original size of all compressed responses."""
        self.output_bytes = 0
        """Their size after compression."""

    def open_stream(self) -> CompressionStream:
        """Return the state for a new connection."""
        return CompressionStream(self)

    def has_budget(self, now: float) -> bool:
        """Return whether the rate limit allows another compressed response."""
        return self._budget.wait_s(now) == 0

    def count(self, input_bytes: int, output_bytes: int, now: float) -> None:
        """Record a compressed response."""
        self._budget.spend(input_bytes, now)
        self.input_bytes += input_bytes
        self.output_bytes += output_bytes


class CompressionStream:
    """Compresses the responses of one follower's connection, as far as that pays."""

    def __init__(self, leader: LeaderCompression) -> None:
        self._leader = leader
        self._compressor = ResponseCompressor()
        # The sizes before and after compression since the last check of the saving.
        self._sample_input_bytes = 0
        self._sample_output_bytes = 0
        self._bypass_bytes_left = 0

    def encode(self, response: Response, correlation_id: int, now: float) -> Response:
        """Return a Fetch response, compressed or unchanged. The caller must send the result or close the connection.

        This reads the response's file ranges, so call it in the same turn as the check that they are in the page cache.
        """
        size = response_size(response)
        if self._bypass_bytes_left > 0:
            self._bypass_bytes_left -= size
            return response
        if not MIN_BODY_BYTES <= size - PLAIN_HEADER_BYTES <= MAX_BODY_BYTES:
            return response
        if not self._leader.has_budget(now):
            return response
        plain = _read_whole(response)
        if plain is None:
            return response  # the sender of the unreadable range reports the error
        compressed = self._compressor.compress(correlation_id, plain[PLAIN_HEADER_BYTES:])
        self._leader.count(size, len(compressed), now)
        self._add_to_sample(size, len(compressed))
        return compressed

    def _add_to_sample(self, input_bytes: int, output_bytes: int) -> None:
        """Count a compressed response, and start a bypass if it completes a sample that has saved too little."""
        self._sample_input_bytes += input_bytes
        self._sample_output_bytes += output_bytes
        if self._sample_input_bytes < SAMPLE_BYTES:
            return
        saving = 1 - self._sample_output_bytes / self._sample_input_bytes
        if saving < MIN_SAVING:
            self._bypass_bytes_left = BYPASS_BYTES
        self._sample_input_bytes = self._sample_output_bytes = 0


def _read_whole(response: Response) -> bytes | None:
    """Return a response as one buffer, or None if one of its file ranges is unreadable."""
    if isinstance(response, bytes):
        return response
    buffers = []
    for part in response:
        data = (part.data or part.try_read()) if isinstance(part, FileRange) else part
        if data is None:
            return None
        buffers.append(data)
    return b"".join(buffers)
