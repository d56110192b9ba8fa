"""The state of a flush, and the rules by which all of its participants judge its progress. Does no I/O.

Brokers normally upload records to the bucket with a delay. A flush uploads everything that was committed before it was
requested, for example before the cluster is suspended. The brokers coordinate through the cluster store:

1. The requester sets the annotation `ANNOTATION_REQUEST` on the Cluster to a new value.
2. Any broker starts the flush by writing a `FlushState` to an annotation on the ClusterState. That annotation changes
   only by compare-and-swap, so several brokers can safely try at once.
3. Each broker works on its *duties*, which are the partitions that it leads and must flush. It publishes its progress as
   a `FlushReport` in its Lease.
4. When every leader has reported all of its duties as done, the flush enters the next phase:

    UPLOADING --> VERIFYING --> RECORDING --> COMPLETE

A report identifies the duties by a digest, so its size does not grow with the number of partitions. If a leadership
moves, the digest no longer matches, and the phase waits for a new report. See docs/design/backup.md#flush.
"""

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from strandline_cluster.model import (
    BUCKET_READY,
    GROUP,
    MALFORMED,
    NO_LEADER,
    BrokerLease,
    Cluster,
    ClusterState,
    PartitionSet,
    format_partitions,
)
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS, SNAPSHOT_TOPICS

ANNOTATION_REQUEST: Final = f"{GROUP}/flush"
"""On the Cluster. Every new value requests a flush."""
ANNOTATION_DELETION_MARKED: Final = f"{GROUP}/deletion-marked"
"""On ClusterState: the UID of the Cluster whose deletion is marked in the bucket."""
# These limits keep the annotations and the status small, however many topics and problems a cluster has.
MAX_OPTED_OUT: Final = 50
MAX_PROBLEMS: Final = 20
MAX_PROBLEM_LENGTH: Final = 400
_MAX_REQUEST_LENGTH: Final = 128


class FlushPhase(StrEnum):
    """The phase of a flush."""

    UPLOADING = "Uploading"
    VERIFYING = "Verifying"
    RECORDING = "Recording"
    COMPLETE = "Complete"


class FlushState(NamedTuple):
    """The newest flush. Its times are only informational."""

    id: str = ""
    """Random, so that no report of an earlier flush applies to this one."""
    request: str = ""
    """The result of `request_of` that started the flush."""
    phase: str = ""
    requested_at_ms: int = 0
    completed_at_ms: int = 0
    contents: str = ""
    """The digest of the uploaded data."""
    quiescent: bool = False
    """Whether nothing was written during the flush."""
    written_after: bool = False
    """Whether a broker has seen a write since the flush."""
    opted_out: tuple[str, ...] = ()
    """The names of up to `MAX_OPTED_OUT` topics that are not uploaded."""
    opted_out_count: int = 0
    """The number of all topics that are not uploaded."""
    skipped_deleted: tuple[str, ...] = ()
    """The names of up to `MAX_OPTED_OUT` deleted topics whose offline partitions were skipped."""


class FlushReport(NamedTuple):
    """A broker's progress in one phase of a flush."""

    id: str = ""
    phase: str = ""
    pending: int = 0
    """The number of the broker's partitions that have not finished the phase."""
    covered: str = ""
    """The `Duties.coverage` of the broker's partitions, once none is pending."""
    contents: str = ""
    """The digest of their data, once none is pending."""
    changed: bool = False
    """Whether a partition was written after it was flushed."""
    problems: tuple[str, ...] = ()
    """The reasons why pending partitions make no progress."""

    def belongs_to(self, flush: FlushState) -> bool:
        """Whether this report belongs to the flush's current phase."""
        return (self.id, self.phase) == (flush.id, flush.phase)


def to_annotation(value: NamedTuple) -> str:
    """Return the JSON object of the fields that are set."""
    return orjson.dumps(
        {_camel_case(name): field for name, field in value._asdict().items() if field}
    ).decode()


def parse_annotation[Annotation: NamedTuple](
    empty: Annotation, text: str, *, malformed: Annotation | None = None
) -> Annotation:
    """Parse the result of `to_annotation` into a named tuple of the same type as `empty`.

    `empty` supplies the type and the default of each field. If the text is malformed, the result is `malformed` if that
    is given, and otherwise `empty`. For a flush, an empty state is safe because it only causes a delay.
    """
    try:
        document = orjson.loads(text)
        fields: dict[str, Any] = {
            name: type(default)(document.get(_camel_case(name), default))
            for name, default in empty._asdict().items()
        }
    except MALFORMED:
        return empty if malformed is None else malformed
    return empty._replace(**fields)


def _camel_case(name: str) -> str:
    first, *others = name.split("_")
    return first + "".join(map(str.capitalize, others))


@lru_cache(maxsize=16)
def _parse_state(text: str) -> FlushState:
    return parse_annotation(FlushState(), text)


def flush_of(state: ClusterState | None) -> FlushState:
    """Return the newest flush. Its `id` is empty if there has been none."""
    return _parse_state(state.flush if state is not None else "")


def report_of(lease: BrokerLease | None) -> FlushReport:
    """Return a broker's last report."""
    return parse_annotation(FlushReport(), lease.flush if lease is not None else "")


def request_of(cluster: Cluster | None) -> str:
    """Return the Cluster's flush request, or an empty string. A long value is replaced by its hash."""
    value = cluster.meta.annotations.get(ANNOTATION_REQUEST, "") if cluster is not None else ""
    return value if len(value) <= _MAX_REQUEST_LENGTH else hashlib.sha256(value.encode()).hexdigest()


def is_being_purged(cluster: Cluster | None) -> bool:
    """Whether the Cluster was deleted with `deletionPolicy: Delete`."""
    return (
        cluster is not None
        and cluster.meta.deletion_timestamp is not None
        and cluster.deletion_policy == "Delete"
    )


# -- scope -------------------------------------------------------------------------------------------------------------


class Duty(NamedTuple):
    """A partition that its leader must flush, and the slice that holds it."""

    part: PartitionSet
    partition: int
    leader_epoch: int


SliceDuties = Mapping[int, Mapping[int, int]]
"""The duties in one slice: by leader, the leader epoch of each partition."""


@dataclass(frozen=True)
class Duties:
    """All partitions that one leader must flush. Iterating yields a `Duty` for each.

    `slices` has the slices in which the leader has a duty, sorted by name so that every process computes the same
    `coverage`. `Duty` objects are created only during iteration, because keeping one for each partition would cause long
    garbage collector pauses in a large cluster.
    """

    leader: int = NO_LEADER
    slices: Sequence[tuple[PartitionSet, SliceDuties]] = ()

    def __iter__(self) -> Iterator[Duty]:
        for part, by_leader in self.slices:
            for partition, leader_epoch in by_leader[self.leader].items():
                yield Duty(part, partition, leader_epoch)

    def __len__(self) -> int:
        return sum(len(by_leader[self.leader]) for _, by_leader in self.slices)

    @cached_property
    def coverage(self) -> str:
        """A digest that identifies the partitions and their leader epochs."""
        names = (f"{duty.part.name}/{duty.partition}/{duty.leader_epoch}" for duty in self)
        return hashlib.blake2b(" ".join(names).encode(), digest_size=12).hexdigest()


def is_opted_out(config: Mapping[str, str]) -> bool:
    """Whether a topic's configuration keeps its new records out of the bucket."""
    return (
        config.get("remote.storage.enable", "true").lower() != "true"
        or config.get("remote.log.copy.disable", "false").lower() == "true"
    )


def uploads_snapshots(part: PartitionSet) -> bool:
    """Whether a slice's coordinators upload group offsets. An internal topic that a write-back has hidden has none."""
    return part.topic_name in SNAPSHOT_TOPICS and not part.deleting


def uploads_records(part: PartitionSet) -> bool:
    """Whether a flush uploads the records of this slice."""
    return part.topic_name not in INTERNAL_TOPICS and not is_opted_out(part.config)


def opted_out_topics(sets: Iterable[PartitionSet]) -> list[str]:
    """Return the sorted names of the topics whose records a flush does not upload."""
    names = {part.topic_name for part in sets if not part.deleting and is_opted_out(part.config)}
    return sorted(names - INTERNAL_TOPICS)


def skipped_deleted_topics(sets: Iterable[PartitionSet], purged_ids: Collection[UUID]) -> list[str]:
    """Return the sorted names of the deleted topics with an offline partition, which a flush does not wait for."""
    hidden = (part for part in sets if part.deleting and part.topic_id not in purged_ids)
    names = {
        part.topic_name
        for part in hidden
        if uploads_records(part) and any(state.leader == NO_LEADER for state in part.partitions)
    }
    return sorted(names)


def describe_exceptions(flush: FlushState) -> str:
    """Return a clause that says what a complete flush did not upload, or an empty string if it uploaded everything.

    The caller appends the clause to a sentence. An example is ", except the records of 2 topics that opted out".
    """
    exceptions = []
    count = flush.opted_out_count
    if count:
        exceptions.append(f"the records of {count} {'topic' if count == 1 else 'topics'} that opted out")
    if flush.skipped_deleted:
        exceptions.append("the newest records in offline partitions of deleted topics")
    return f", except {' and '.join(exceptions)}" if exceptions else ""


def duties(sets: Iterable[PartitionSet]) -> dict[int, Duties]:
    """Return the partitions of a flush by leader. Offline partitions are listed under `NO_LEADER`."""
    return join_duties((part, slice_duties(part)) for part in sets)


def slice_duties(part: PartitionSet) -> SliceDuties:
    """Return the partitions of one slice that must be flushed, grouped by leader.

    Partition 0 is included even if the topic's records are not uploaded, because its leader writes the topic's manifest
    to the bucket. An offline partition of a deleted topic is omitted, so that it cannot block the flush.
    """
    by_leader: dict[int, dict[int, int]] = {}
    has_data = uploads_records(part) or uploads_snapshots(part)
    for index, state in enumerate(part.partitions, part.first_partition):
        if part.deleting and state.leader == NO_LEADER:
            continue
        if has_data or index == 0:
            by_leader.setdefault(state.leader, {})[index] = state.leader_epoch
    return by_leader


def join_duties(slices: Iterable[tuple[PartitionSet, SliceDuties]]) -> dict[int, Duties]:
    """Return the duties of several slices by leader."""
    slices_by_leader: dict[int, list[tuple[PartitionSet, SliceDuties]]] = {}
    for entry in sorted(slices, key=lambda entry: entry[0].name):
        _, leaders = entry
        for leader in leaders:
            # All leaders of a slice share one entry, for the reason that `Duties` gives.
            slices_by_leader.setdefault(leader, []).append(entry)
    return {leader: Duties(leader, entries) for leader, entries in slices_by_leader.items()}


def finished_reports(
    flush: FlushState, leases: Mapping[int, BrokerLease], assigned: Mapping[int, Duties]
) -> list[FlushReport] | None:
    """Return the leaders' reports if together they cover every partition in the current phase, and otherwise None."""
    reports = []
    for broker_id, broker_duties in assigned.items():
        report = report_of(leases.get(broker_id))
        if not report.belongs_to(flush) or report.covered != broker_duties.coverage:
            return None
        reports.append(report)
    return reports or None


# -- problems ----------------------------------------------------------------------------------------------------------


def describe(reason: str, partitions: Iterable[tuple[str, int]]) -> str:
    """Return a problem of limited length that names its partitions."""
    names = list(partitions)
    text = f"{reason}: {format_partitions(names)}"
    if len(text) <= MAX_PROBLEM_LENGTH:
        return text
    suffix = f"... ({len(names)} partitions)"
    return text[: MAX_PROBLEM_LENGTH - len(suffix)] + suffix


def problems(
    flush: FlushState, leases: Mapping[int, BrokerLease], assigned: Mapping[int, Duties]
) -> list[str]:
    """Return the problems that block an unfinished flush. Uploads that are making progress are not problems."""
    messages = []
    if not assigned:
        messages.append("the cluster has no partitions yet, because its brokers have not started")
    if NO_LEADER in assigned:
        messages.append(describe("offline", _names(assigned[NO_LEADER])))
    for broker_id in sorted((leases.keys() | assigned.keys()) - {NO_LEADER}):
        lease = leases.get(broker_id)
        broker_duties = assigned.get(broker_id, Duties())
        report = report_of(lease)
        if not report.belongs_to(flush):
            # The report is from an earlier flush or phase, so treat the broker as not having reported.
            report = FlushReport()
        if not broker_duties or report.covered == broker_duties.coverage:
            continue  # the flush does not wait for this broker
        obstacle = _leader_obstacle(broker_id, lease, broker_duties, report)
        if obstacle is not None:
            messages.append(obstacle)
        messages += [problem for problem in report.problems if problem not in messages]
    if len(messages) <= MAX_PROBLEMS:
        return messages
    shown = messages[: MAX_PROBLEMS - 1]
    return [*shown, f"and {len(messages) - len(shown)} more problems"]


def _leader_obstacle(
    broker_id: int, lease: BrokerLease | None, broker_duties: Duties, report: FlushReport
) -> str | None:
    """Return why a leader with unfinished duties cannot upload at all, if its Lease shows a reason."""
    if lease is None or not lease.held:
        return describe(f"their leader, broker {broker_id}, is not running", _names(broker_duties))
    if not lease.storage.bucket and not report.id:
        return f"broker {broker_id} has no bucket, or has not reached it yet"
    if lease.storage.bucket not in ("", BUCKET_READY):
        cause = lease.storage.message or lease.storage.bucket
        return f"broker {broker_id} cannot use the bucket: {cause}"
    return None


def _names(assigned: Iterable[Duty]) -> Iterable[tuple[str, int]]:
    return ((duty.part.topic_name, duty.partition) for duty in assigned)
