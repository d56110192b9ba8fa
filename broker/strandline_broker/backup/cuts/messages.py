"""The messages that brokers exchange to take a restore point or tail.

One broker, the *writer*, takes a *cut* for either by sending a series of steps to all partition leaders. One such series
is an *attempt*, and `participant` explains what each step does. A step travels as a `Request` and is answered with a
`Response`. Both are JSON objects in a Kafka frame with Strandline's own API key, `CUT_KEY`, which only the inter-broker
listener serves.
"""

from collections.abc import Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

import orjson

from strandline_broker.txn.written_topics import WrittenTopics
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.lags import partitions_of, partitions_to_json
from strandline_tiered.formats.log_ends import LogEnds, ends_of, ends_to_json
from strandline_tiered.formats.point_pieces import PiecesRef, refs_of, refs_to_json
from strandline_tiered.formats.restore_point import PartitionId, group_by_reason, reasons_of

if TYPE_CHECKING:
    pass

_MALFORMED = (ValueError, TypeError, KeyError, AttributeError)
"""What decoding raises for invalid JSON, and for JSON of the wrong shape."""


class AttemptError(Exception):
    """The attempt cannot produce a point or tail. The text says why, as a clause that fits into a longer message."""


class ChainEndedError(AttemptError):
    """No tail can continue the chain, so tails must wait for the next point."""


class Step(StrEnum):
    """The steps of an attempt in their order, and then the other requests."""

    PREPARE = "Prepare"
    HOLD = "Hold"
    OFFSETS = "Offsets"
    CUT = "Cut"
    RELEASE = "Release"
    COLLECT = "Collect"
    ABANDON = "Abandon"
    """From the writer after a failure: end the attempt, whichever step it has reached."""
    RENEW = "Renew"
    """From any broker to the writer: take a point now."""
    PREPARE_TAIL = "PrepareTail"
    """Prepare for a tail."""
    DIGEST = "Digest"
    """After a tail's Release, to a broker that has replicas but leads nothing: return only the digest."""


class Request(NamedTuple):
    """A step of the attempt `name`. Only Prepare uses the fields with defaults."""

    step: Step
    name: PointName
    """The name of the point or tail. It identifies the attempt, and a later attempt has a higher name."""
    assigned: Mapping[PartitionId, int] = MappingProxyType({})
    """The leader epoch of each partition that the recipient must cover."""
    interval_ms: int = 0
    """The interval between attempts of this kind, which limits the uploads."""
    stored: PointName = PointName(0, 0)
    """The newest point in the bucket, or (0, 0) if there is none. The recipient may delete what only older points
    needed. A tail has the offsets that have changed since this point, or all offsets if it is (0, 0).
    """
    is_paced: bool = False
    """Whether the recipient spreads its rolls over time. False if a flush waits."""
    wants_ends: bool = False
    """Whether the response to a point's Collect must have the ends, because tails will start there."""
    ends: LogEnds = MappingProxyType({})
    """Where the assigned partitions ended in the last tail, if it has them."""
    previous: PointName | None = None
    """For a tail that may refer to the offsets in earlier ones, the tail or point that it continues."""
    takes_pieces: bool = False
    """Whether a point covers a partition with pieces if its upload is blocked."""
    pieces: tuple[PiecesRef, ...] = ()
    """The pieces of the assigned partitions in the stored point."""

    def encode(self) -> bytes:
        """Return the request's body."""
        topics: dict[UUID, list[tuple[int, int]]] = {}
        for (topic_id, index), leader_epoch in self.assigned.items():
            topics.setdefault(topic_id, []).append((index, leader_epoch))
        return orjson.dumps(
            {
                "step": self.step,
                "name": list(self.name),
                "assigned": {str(topic_id): rows for topic_id, rows in topics.items()},
                "intervalMs": self.interval_ms,
                "stored": list(self.stored),
                "paced": self.is_paced,
                **_those_set(
                    wantsEnds=self.wants_ends,
                    ends=ends_to_json(self.ends),
                    takesPieces=self.takes_pieces,
                    previous=self.previous and list(self.previous),
                    pieces=refs_to_json(self.pieces),
                ),
            }
        )

    @classmethod
    def decode(cls, body: memoryview) -> Request:
        """Decode a request's body. Raises DecodeError."""
        try:
            fields = orjson.loads(body)
            assigned: dict[PartitionId, int] = {}
            for text, rows in fields["assigned"].items():
                topic_id = UUID(text)
                assigned |= {(topic_id, int(index)): int(leader_epoch) for index, leader_epoch in rows}
            return cls(
                step=Step(fields["step"]),
                name=PointName(*map(int, fields["name"])),
                assigned=assigned,
                interval_ms=int(fields["intervalMs"]),
                stored=PointName(*map(int, fields["stored"])),
                is_paced=bool(fields.get("paced")),
                wants_ends=bool(fields.get("wantsEnds")),
                ends=ends_of(fields.get("ends", {})),
                previous=PointName(*map(int, fields["previous"])) if "previous" in fields else None,
                takes_pieces=bool(fields.get("takesPieces")),
                pieces=refs_of(fields.get("pieces", ())),
            )
        except _MALFORMED as error:
            raise DecodeError(f"malformed cut request: {error!r}") from error


class Response(NamedTuple):
    """The outcome of a step."""

    uncovered: Mapping[PartitionId, str] = MappingProxyType({})
    """The partitions that the cut cannot cover, each with the reason."""
    is_pending: bool = False
    """Whether Collect must be repeated, because uploads continue."""
    error: str = ""
    """Why the step failed, or an empty string."""
    blocks_deletion: bool = False
    """Whether a DeleteRecords request may time out unless the attempt ends."""
    ends: LogEnds = MappingProxyType({})
    """After the last Collect, where the covered partitions end."""
    object_sizes: tuple[int, ...] = ()
    """After a tail's last Collect, the sizes of the broker's `.batches` objects."""
    digest: str = ""
    """After a tail's Release or Digest, the digest of the broker's view. It is empty if that view is frozen."""
    delay_ms: int = 0
    """For a tail, how long its pause has delayed commits since the broker's last response."""
    offsets_bytes: int = 0
    """For a tail, the size of the snapshots of offsets that the broker has prepared since its last response."""
    written: WrittenTopics | None = None
    """After Release, the topics that the broker's transactions have written."""
    pieces: tuple[PiecesRef, ...] = ()
    """After a point's last Collect, the pieces of the covered partitions."""
    replaced: frozenset[PartitionId] = frozenset()
    """After a point's last Collect, the partitions in which an election has replaced records of the last tail."""

    def encode(self) -> bytes:
        """Return the response's body."""
        return orjson.dumps(
            {
                "uncovered": group_by_reason(self.uncovered),
                "pending": self.is_pending,
                "error": self.error,
                "blocksDeletion": self.blocks_deletion,
                **_those_set(
                    ends=ends_to_json(self.ends),
                    objectSizes=self.object_sizes,
                    digest=self.digest,
                    delayMs=self.delay_ms,
                    offsetsBytes=self.offsets_bytes,
                    written=self.written and [self.written.since_ms, *self.written.topic_ids],
                    pieces=refs_to_json(self.pieces),
                    replaced=partitions_to_json(self.replaced),
                ),
            }
        )

    @classmethod
    def decode(cls, body: memoryview) -> Response:
        """Decode a response's body. Raises DecodeError."""
        try:
            fields = orjson.loads(body)
            return cls(
                uncovered=reasons_of(fields["uncovered"]),
                is_pending=bool(fields["pending"]),
                error=str(fields["error"]),
                blocks_deletion=bool(fields.get("blocksDeletion")),
                ends=ends_of(fields.get("ends", {})),
                object_sizes=tuple(map(int, fields.get("objectSizes", ()))),
                digest=str(fields.get("digest", "")),
                delay_ms=int(fields.get("delayMs", 0)),
                offsets_bytes=int(fields.get("offsetsBytes", 0)),
                written=_written_of(*fields["written"]) if "written" in fields else None,
                pieces=refs_of(fields.get("pieces", ())),
                replaced=partitions_of(fields.get("replaced", {})),
            )
        except _MALFORMED as error:
            raise DecodeError(f"malformed cut response: {error!r}") from error


def _written_of(since_ms: int, *topic_ids: str) -> WrittenTopics:
    return WrittenTopics(frozenset(map(UUID, topic_ids)), int(since_ms))


def _those_set(**fields: Any) -> dict[str, Any]:
    """Return the fields that are not empty. A missing field is decoded as empty."""
    return {name: value for name, value in fields.items() if value}
