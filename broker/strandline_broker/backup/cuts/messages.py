"""The messages that brokers exchange to take a restore point or tail.

One broker, the *writer*, takes a *cut* for either by sending a series of steps to all partition leaders. One such series
is an *attempt*, and `participant` explains what each step does. A step travels as a `Request` and is answered with a
`Response`, whose *outcome* has its own type for each step. Both are JSON objects in a Kafka frame with Strandline's own
API key, `CUT_KEY`, which only the inter-broker listener serves.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, assert_never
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


@dataclass(frozen=True, slots=True)
class Done:
    """The outcome of Offsets, Cut and Renew."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The outcome of any step that has failed."""

    reason: str
    """A clause that fits after "because"."""


@dataclass(frozen=True, slots=True)
class Coverage:
    """The base of the outcomes that report partitions."""

    uncovered: Mapping[PartitionId, str]
    """The partitions that the cut cannot cover, each with the reason."""


@dataclass(frozen=True, slots=True)
class Prepared(Coverage):
    """The outcome of Prepare and PrepareTail. The partitions that are not uncovered are frozen."""


@dataclass(frozen=True, slots=True)
class Held(Coverage):
    """The outcome of Hold. The uncovered partitions lack a commit marker, and may have other leaders."""


@dataclass(frozen=True, slots=True)
class Released:
    """The outcome of Release."""

    written: WrittenTopics
    """The topics that the broker's transactions have written."""
    digest: str
    """The digest of the broker's view. It is empty for a point, and if the view is frozen."""


@dataclass(frozen=True, slots=True)
class Digested:
    """The outcome of Digest."""

    digest: str
    """The digest of the broker's view. It is empty if the view is frozen."""


@dataclass(frozen=True, slots=True)
class Uploading(Coverage):
    """The outcome of a Collect that the writer must repeat, because uploads continue."""

    blocks_deletion: bool
    """Whether a DeleteRecords request may time out unless the attempt ends."""


@dataclass(frozen=True, slots=True)
class PartStored(Coverage):
    """The base of the outcomes of the last Collect."""

    ends: LogEnds
    """Where the covered partitions end. A point has them only with `Request.wants_ends`."""


@dataclass(frozen=True, slots=True)
class PointPartStored(PartStored):
    """The outcome of a point's last Collect."""

    pieces: tuple[PiecesRef, ...]
    """The pieces of the covered partitions."""
    replaced: frozenset[PartitionId]
    """The partitions in which an election has replaced records of the last tail."""


@dataclass(frozen=True, slots=True)
class TailPartStored(PartStored):
    """The outcome of a tail's last Collect."""

    object_sizes: tuple[int, ...]
    """The sizes of the broker's `.batches` objects, of which it has at least one."""


type Outcome = (
    Done | Failed | Prepared | Held | Released | Digested | Uploading | PointPartStored | TailPartStored
)


class TailCost(NamedTuple):
    """What a tail has cost a broker since its last response. The writer takes expensive tails less often."""

    delay_ms: int = 0
    """How long the pause has delayed commits."""
    offsets_bytes: int = 0
    """The size of the snapshots of offsets that the broker has prepared."""


class Response(NamedTuple):
    """A broker's response to a step."""

    outcome: Outcome
    cost: TailCost = TailCost()
    """Any step of a tail can have a cost, even if it fails."""

    def encode(self) -> bytes:
        """Return the response's body. All outcomes share one JSON object, whose first four fields are always present."""
        outcome = self.outcome
        return orjson.dumps(
            {
                "uncovered": group_by_reason(outcome.uncovered) if isinstance(outcome, Coverage) else {},
                "pending": isinstance(outcome, Uploading),
                "error": outcome.reason if isinstance(outcome, Failed) else "",
                "blocksDeletion": isinstance(outcome, Uploading) and outcome.blocks_deletion,
                **_those_set(**_further_fields(outcome, self.cost)),
            }
        )

    @classmethod
    def decode(cls, step: Step, body: memoryview) -> Response:
        """Decode the body of a response to `step`. Raises DecodeError."""
        try:
            fields = orjson.loads(body)
            cost = TailCost(int(fields.get("delayMs", 0)), int(fields.get("offsetsBytes", 0)))
            return cls(_outcome_of(step, fields), cost)
        except _MALFORMED as error:
            raise DecodeError(f"malformed response to {step}: {error!r}") from error


def _further_fields(outcome: Outcome, cost: TailCost) -> dict[str, Any]:
    costs = {"delayMs": cost.delay_ms, "offsetsBytes": cost.offsets_bytes}
    match outcome:
        case Released(written, digest):
            return {"digest": digest, **costs, "written": [written.since_ms, *written.topic_ids]}
        case Digested(digest):
            return {"digest": digest, **costs}
        case PointPartStored(ends=ends, pieces=pieces, replaced=replaced):
            return {
                "ends": ends_to_json(ends),
                **costs,
                "pieces": refs_to_json(pieces),
                "replaced": partitions_to_json(replaced),
            }
        case TailPartStored(ends=ends, object_sizes=object_sizes):
            return {"ends": ends_to_json(ends), "objectSizes": object_sizes, **costs}
        case Done() | Failed() | Prepared() | Held() | Uploading():
            return costs
        case _:
            assert_never(outcome)


def _outcome_of(step: Step, fields: Mapping[str, Any]) -> Outcome:
    if fields["error"]:
        return Failed(str(fields["error"]))
    match step:
        case Step.PREPARE | Step.PREPARE_TAIL:
            return Prepared(reasons_of(fields["uncovered"]))
        case Step.HOLD:
            return Held(reasons_of(fields["uncovered"]))
        case Step.RELEASE:
            return Released(_written_of(*fields["written"]), str(fields.get("digest", "")))
        case Step.DIGEST:
            return Digested(str(fields.get("digest", "")))
        case Step.COLLECT:
            return _outcome_of_collect(fields)
        case Step.OFFSETS | Step.CUT | Step.ABANDON | Step.RENEW:
            return Done()
        case _:
            assert_never(step)


def _outcome_of_collect(fields: Mapping[str, Any]) -> Uploading | PointPartStored | TailPartStored:
    uncovered = reasons_of(fields["uncovered"])
    if fields["pending"]:
        return Uploading(uncovered, bool(fields["blocksDeletion"]))
    ends = ends_of(fields.get("ends", {}))
    if "objectSizes" in fields:
        return TailPartStored(uncovered, ends, tuple(map(int, fields["objectSizes"])))
    return PointPartStored(
        uncovered, ends, refs_of(fields.get("pieces", ())), partitions_of(fields.get("replaced", {}))
    )


def _written_of(since_ms: int, *topic_ids: str) -> WrittenTopics:
    return WrittenTopics(frozenset(map(UUID, topic_ids)), int(since_ms))


def _those_set(**fields: Any) -> dict[str, Any]:
    """Return the fields that are not empty. A missing field is decoded as empty."""
    return {name: value for name, value in fields.items() if value}
