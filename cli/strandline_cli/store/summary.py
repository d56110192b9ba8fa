"""Formats stored topics, brokers and partitions for `topics`, `status` and the live table. This module does no I/O.

A *status* is the `status` field of a stored object, with Kubernetes' conditions.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from strandline_cli.output import plural
from strandline_cli.store.layout import INTERNAL_LISTENER
from strandline_client.text import short_age
from strandline_cluster.model import (
    LABEL_CREATED_BY,
    MALFORMED,
    NO_LEADER,
    TOPIC,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
    PartitionSet,
    PartitionState,
    Rebalance,
    RebalanceMode,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.headroom import Headroom
from strandline_cluster.reports.reasons import POSITIVE, FindingReason, Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_cluster.validation.quantity import MAX_TIME_MS, format_time, parse_time_ms
from strandline_cluster.validation.schema import definitions
from strandline_operator.controller.brokers.rebalances import CREATED_BY_OPERATOR, remaining_work
from strandline_operator.controller.bucket.restore import RESTORED
from strandline_operator.controller.status.bucket_conditions import (
    DISK_PRESSURE,
    PROTECTED,
    REACHABLE,
)
from strandline_operator.controller.status.health import describe

BROKER_COLUMNS = ("BROKER", "STATE", "ADDRESS", "HTTP", "RACK", "LEADS")
HEADROOM_COLUMNS = ("BUSY", "SYNC")
PARTITION_COLUMNS = ("PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN-SYNC", "ELIGIBLE", "STATE")
# The REASON column of a topic that is still served although its Topic object was deleted.
RETAINED = "its Topic object is gone; apply it again to manage it"
# The last column of every table.
_REASON = "Reason"
# Conditions that only summarize the others.
_SUMMARIES = ("Ready", "Reconciling", "Stalled")
Row = tuple[str, ...]
# The status of a Topic before the controller has written one.
UNSEEN = {"conditions": [{"type": "Ready", "status": "Unknown", "message": "not reconciled yet"}]}
# A step of a column's jsonPath: `.status`, or `.conditions[?(@.type=="Ready")]`.
_STEP = re.compile(r'\.(\w+)(?:\[\?\(@\.(\w+)=="(\w+)"\)\])?')

# The words of `bucket_line` for each reason of the condition that reports whether records reach the bucket.
_UPLOAD_STATE_BY_REASON: dict[str, str] = {
    FindingReason.UPLOADS_IN_TIME: "uploads up to date",
    # The status follows the brokers' reports with a delay, so the bucket may no longer be empty.
    FindingReason.UPLOADS_PENDING: "no upload reported yet: segments are uploaded when they are full or ten minutes old",
    Reason.RECORDS_LOST: "records are lost",
    FindingReason.PARTITIONS_STUCK: "partitions are stuck",
    FindingReason.UPLOADS_LATE: "uploads are late",
    FindingReason.TAILS_LATE: "the backup is behind",
    FindingReason.TAILS_NOT_ANNOUNCED: "the age of the backup is unknown",
    FindingReason.BUCKET_UNUSABLE: "uploads cannot be confirmed",
    Reason.UPLOADS_FAILING: "uploads are failing",
    Reason.OBJECT_DAMAGED: "objects are damaged",
    Reason.BUCKET_IS_NEWER: "another copy of this cluster has written to it",
    Reason.SUPERSEDED: "a restored cluster has superseded this one",
}


def time_of(ms: int | None) -> str:
    """Return wall-clock milliseconds in RFC 3339, `-` for none, or as a number if they are after the year 9999."""
    if ms is None or ms < 0:
        return "-"
    return format_time(ms) if ms <= MAX_TIME_MS else str(ms)


def topic_name(obj: Object) -> str:
    """Return the name that Kafka clients use for a Topic object."""
    name: str = (obj.get("spec") or {}).get("topicName") or obj["metadata"]["name"]
    return name


def topic_table(
    objects: Iterable[Object], slices: Iterable[PartitionSet], now_ms: int, *, wide: bool = False
) -> list[Row]:
    """Return a header row and a row for every existing or pending topic, by Kafka name."""
    listed = list(objects)
    stand_ins = retained_topics(slices, map(topic_name, listed))
    topics = [(topic_name(obj), {**obj, "status": _status_or_unseen(obj)}) for obj in (*listed, *stand_ins)]
    return object_table(TOPIC, topics, now_ms, wide=wide)


def _status_or_unseen(obj: Object) -> Object:
    """Return the status, or `UNSEEN` if it is missing or is the API server's default."""
    status = obj.get("status") or {}
    return status if status.keys() - {"observedGeneration"} else UNSEEN


def object_table(
    kind: str, named: Iterable[tuple[str, Object]], now_ms: int, *, wide: bool = False
) -> list[Row]:
    """Return a header row and a row per object, with the CRD's printer columns and the reason if it is not ready."""
    columns = [
        column
        for column in definitions()[kind].columns
        if column["name"] != _REASON and (wide or not column.get("priority"))
    ]
    header = ("NAME", *(column["name"].upper() for column in columns), _REASON.upper())
    rows = []
    for name, obj in named:
        cells = [_cell(obj, column, now_ms) for column in columns]
        rows.append((name, *cells, reason(obj.get("status") or {})))
    return [header, *sorted(rows)]


def _cell(obj: Object, column: Mapping[str, Any], now_ms: int) -> str:
    """Return the text of one column for an object, or an empty string if the object lacks the value.

    `column` is a printer column of the CRD, which tells `kubectl get` where to find the value with a JSONPath. Only two
    kinds of step are supported: a key, and a key followed by a filter that selects one item of a list.
    """
    value: Any = obj
    for key, field, wanted in _STEP.findall(column["jsonPath"]):
        value = (value or {}).get(key)
        if field:
            value = next((item for item in value or () if item.get(field) == wanted), None)
        if value is None:
            return ""
    return age(value, now_ms) if column["type"] == "date" else str(value)


def reason(status: Mapping[str, Any]) -> str:
    """Return the message of the Ready condition, or an empty string if nothing is wrong."""
    ready = condition(status, "Ready")
    return "" if ready.get("reason") == Reason.READY else str(ready.get("message", ""))


def retained_topics(slices: Iterable[PartitionSet], topic_names: Iterable[str]) -> Iterator[Object]:
    """Yield a stand-in Topic object for each served topic that has no Topic in the Cluster's namespace.

    Either the Topic was deleted and its topic retained, or the Topic is in a tenant's namespace. A stand-in has only a
    name and a status, which is computed from the partitions, so that tables can list the topic like any other.
    """
    all_slices = list(slices)
    tenants = declaring_tenants(all_slices)
    for name in sorted({*without_topic_object(all_slices, topic_names), *tenants}):
        message = f"its Topic is in namespace {tenants[name]}" if name in tenants else RETAINED
        states = [
            state
            for slice_ in all_slices
            if slice_.topic_name == name and not slice_.deleting
            for state in slice_.partitions
        ]
        offline = sum(state.leader == NO_LEADER for state in states)
        status = {
            "partitions": len(states),
            "replicas": max((len(transitions.target_of(partition)) for partition in states), default=0),
            "underReplicated": sum(_is_under_replicated(partition) for partition in states),
            "offline": offline,
            "conditions": [{"type": "Ready", "status": str(not offline), "message": message}],
        }
        yield {"metadata": {"name": name}, "status": status}


def _is_under_replicated(state: PartitionState) -> bool:
    """Return whether the ISR is too small. Replicas that a reassignment is adding are not expected in the ISR."""
    return len(state.isr) < len(state.replicas) - len(state.adding)


def broker_marks(cluster: Cluster | None, state: ClusterState | None) -> dict[int, str]:
    """Return `cordoned`, `drained` or `leaving` for each broker that accepts no new partitions."""
    marks: dict[int, str] = {}
    if cluster is not None:
        marks |= dict.fromkeys(cluster.cordoned, "cordoned") | dict.fromkeys(cluster.drained, "drained")
    if state is not None:
        marks |= dict.fromkeys(state.leaving, "leaving")
    return marks


def broker_row(lease: BrokerLease, leads: int, *, supervised: bool, process: bool, mark: str = "") -> Row:
    """Return the row of one broker, with the cells of `BROKER_COLUMNS`.

    A broker reports its state in its Lease, but a killed broker cannot update the Lease. Two facts therefore override
    it. `supervised` is whether `strandline dev` runs; if not, the broker is "stopped". `process` is whether the
    broker's process runs; if not, a broker that still holds its Lease is "down".

    `leads` is the number of partitions that the broker leads, and `mark` comes from `broker_marks`.
    """
    state = _broker_state(lease, supervised=supervised, process=process)
    if mark:
        state += f", {mark}"
    addresses = [
        f"{host}:{port}" for name, (host, port) in lease.listeners.items() if name != INTERNAL_LISTENER
    ]
    http = f"{lease.http.host}:{lease.http.port}" if lease.http else ""
    return (str(lease.broker_id), state, next(iter(addresses), ""), http, lease.rack or "", str(leads))


def headroom_cells(headroom: Headroom) -> Row:
    """Return the cells of `HEADROOM_COLUMNS`, with `-` for an unknown value."""
    return (
        "-" if headroom.busy_share is None else f"{headroom.busy_share:.0%}",
        "-" if headroom.sync_ms is None else f"{headroom.sync_ms:.1f}ms",
    )


def _broker_state(lease: BrokerLease, *, supervised: bool, process: bool) -> str:
    state: str = lease.state.value if lease.held and supervised else "stopped"
    if state == "stopped":
        return state
    if not process:
        return "down"
    return state if lease.writable else f"{state}, cannot write"


def partition_rows(slices: Iterable[PartitionSet]) -> list[Row]:
    """Return the partitions of a topic, in order."""
    return [
        (
            str(number),
            str(state.leader) if state.leader >= 0 else "none",
            str(state.leader_epoch),
            _ids(state.replicas),
            _ids(state.isr_ids),
            _ids(ref.broker_id for ref in state.elr),
            ", ".join(partition_state(slice_, state)),
        )
        for slice_, number, state in partitions(slices)
    ]


def partition_objects(slices: Iterable[PartitionSet]) -> list[dict[str, Any]]:
    """Return the partitions of a topic for JSON and YAML output."""
    return [
        {"partition": number, **state.to_object(), "state": partition_state(slice_, state)}
        for slice_, number, state in partitions(slices)
    ]


def partition_state(slice_: PartitionSet, state: PartitionState) -> list[str]:
    """Describe the problems and the running reassignment of a partition."""
    remarks = []
    if state.leader == NO_LEADER:
        remarks.append("offline")
    if _is_under_replicated(state):
        under_min = len(state.isr) < transitions.effective_min_isr(slice_.min_insync_replicas, state)
        remarks.append("under min.insync.replicas" if under_min else "under-replicated")
    if state.target:
        remarks.append(f"waits to move to {_ids(state.target)}")
    if transitions.is_moving(state):
        missing = [broker_id for broker_id in state.adding if broker_id not in state.isr_ids]
        remarks.append(f"moving to {_ids(transitions.target_of(state))}")
        if missing:
            remarks.append(f"waiting for {_ids(missing)}")
    return remarks


def reassignments(slices: Iterable[PartitionSet]) -> list[str]:
    """Return one line for each running or pending reassignment."""
    return [
        f"{slice_.topic_name}-{number}: {', '.join(partition_state(slice_, state))}"
        for slice_, number, state in partitions(slices)
        if transitions.is_reassigning(state) and not slice_.deleting
    ]


def is_automatic(rebalance: Rebalance) -> bool:
    """Return whether the operator created a Rebalance."""
    return rebalance.meta.labels.get(LABEL_CREATED_BY) == CREATED_BY_OPERATOR


def is_active(rebalance: Rebalance) -> bool:
    """Return whether a Rebalance is moving partitions or is about to."""
    # An empty plan means that nothing has to move. A plan of None is still being computed.
    is_over = rebalance.ended or rebalance.status.get("phase") == "Refused" or rebalance.plan == ()
    return rebalance.mode is not RebalanceMode.DRY_RUN and not is_over


def rebalance_line(rebalance: Rebalance, slices: Iterable[PartitionSet]) -> str:
    """Describe a Rebalance and its progress. This uses the partitions, because the status lags behind them."""
    if rebalance.leaving:
        purpose = f"emptying {name_brokers(rebalance.leaving)}"
    else:
        purpose = "spreading partitions over all brokers"
    if rebalance.plan is None:
        return f"{purpose}: a plan is being computed"
    states = {
        (slice_.topic_name, number): state
        for slice_, number, state in partitions(slices)
        if not slice_.deleting
    }
    unfinished = []  # indexes into the plan
    for index, move in enumerate(rebalance.plan):
        state = states.get((move.topic, move.partition))
        if state is None:
            continue  # The topic was deleted, so nothing is left to move.
        if state.replicas != move.after or transitions.is_reassigning(state):
            unfinished.append(index)
    moved = max(len(rebalance.plan) - len(unfinished), rebalance.status.get("moved", 0))
    total = plural(len(rebalance.plan), "partition")
    return f"{purpose}: {moved} of {total} moved, {remaining_work(rebalance, unfinished)}"


def plan_line(rebalance: Rebalance) -> str:
    """Summarize the plan of a Rebalance."""
    if not rebalance.plan:
        return str(rebalance.status.get("message", ""))
    status = rebalance.status
    moves = "1 partition moves" if len(rebalance.plan) == 1 else f"{len(rebalance.plan)} partitions move"
    line = (
        f"{moves}, {_to_copy(rebalance)}; the fullest broker is {status.get('spreadBefore')} % off the "
        f"average, and {status.get('spreadAfter')} % afterwards"
    )
    later = status.get("later")
    return f"{line}; {plural(later, 'more partition')} will move after that" if later else line


def _to_copy(rebalance: Rebalance) -> str:
    """Describe how much data a Rebalance copies between brokers, and how long that is expected to take."""
    in_bucket = rebalance.status.get("inBucket", "0 B")
    note = f" ({in_bucket} more are in the bucket)" if in_bucket != "0 B" else ""
    return f"{rebalance.status.get('toCopy', '?')} to copy{note}, about {rebalance.status.get('estimatedSeconds', '?')} s"


def without_topic_object(slices: Iterable[PartitionSet], topic_names: Iterable[str]) -> list[str]:
    """Return the topics that have no Topic object, except internal topics."""
    served_slices = [slice_ for slice_ in slices if not slice_.deleting]
    served = {slice_.topic_name for slice_ in served_slices}
    return sorted(served.difference(topic_names, INTERNAL_TOPICS, declaring_tenants(served_slices)))


def declaring_tenants(slices: Iterable[PartitionSet]) -> dict[str, str]:
    """Return the tenant's namespace, by topic name, for each served topic that a tenant declares with a Topic."""
    heads = (slice_ for slice_ in slices if slice_.slice_index == 0 and not slice_.deleting)
    return {
        slice_.topic_name: slice_.owner.namespace
        for slice_ in heads
        if slice_.owner is not None and slice_.owner.topic
    }


def partitions(slices: Iterable[PartitionSet]) -> Iterator[tuple[PartitionSet, int, PartitionState]]:
    """Yield each partition with its slice and number, by topic and number."""
    for slice_ in sorted(slices, key=lambda slice_: (slice_.topic_name, slice_.slice_index)):
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            yield slice_, number, state


def _ids(broker_ids: Iterable[int]) -> str:
    return ",".join(map(str, broker_ids))


def partition_count(slices: Iterable[PartitionSet]) -> int:
    """Count the partitions of the visible topics, except internal topics. The Cluster's status lags behind this count."""
    visible = (slice_ for slice_ in slices if not slice_.deleting)
    return sum(len(slice_.partitions) for slice_ in visible if slice_.topic_name not in INTERNAL_TOPICS)


def internal_partition_count(slices: Iterable[PartitionSet]) -> int:
    """Count the partitions of internal topics, such as `__consumer_offsets`."""
    visible = (slice_ for slice_ in slices if not slice_.deleting)
    return sum(len(slice_.partitions) for slice_ in visible if slice_.topic_name in INTERNAL_TOPICS)


def partitions_text(count: int, internal_count: int) -> str:
    """Name both numbers of partitions, because the brokers' column LEADS includes the internal ones."""
    text = plural(count, "partition")
    return f"{text}, {plural(internal_count, 'internal partition')}" if internal_count else text


def leads(slices: Iterable[PartitionSet]) -> dict[int, int]:
    """Return how many partitions each broker leads."""
    counts: dict[int, int] = {}
    for slice_ in slices:
        if not slice_.deleting:
            for state in slice_.partitions:
                counts[state.leader] = counts.get(state.leader, 0) + 1
    return counts


def read_leases(objects: Iterable[Object]) -> list[BrokerLease]:
    """Return the brokers' Leases ordered by id. Other Leases are skipped."""
    leases = []
    for obj in objects:
        try:
            leases.append(BrokerLease.from_object(obj))
        except MALFORMED:
            continue
    return sorted(leases, key=lambda lease: lease.broker_id)


def condition(status: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Return the condition of a type, or an empty dict."""
    return next((entry for entry in status.get("conditions") or () if entry.get("type") == kind), {})


def problems(objects: Iterable[Object]) -> list[str]:
    """Return a line for each object that is not ready, and for each other abnormal condition or problem."""
    lines = []
    seen: set[str] = set()  # The Cluster and a Topic may report the same problem.
    for obj in objects:
        status = obj.get("status") or {}
        if obj["kind"] == TOPIC and condition(status, "Ready").get("reason") == Reason.SUSPENDED:
            continue  # The Cluster's line covers all topics.
        entries = status.get("problems") or ()
        messages = [describe(entry) for entry in entries]
        label = _label_of(obj)
        for abnormal in _abnormal_conditions(status, messages):
            # The reasons of `Restored` describe the source cluster, so they would mislead after this Cluster's name.
            heading = RESTORED if abnormal["type"] == RESTORED else abnormal["reason"]
            lines.append(f"{label}: {heading}: {abnormal['message']}")
        for entry, message in zip(entries, messages, strict=True):
            if message not in seen:
                lines.append(f"{label}: {entry['reason']}: {message}")
        seen.update(messages)
    return lines


def _label_of(obj: Object) -> str:
    """Return the kind and the name of an object, as in `Topic orders` or `Topic team-a/orders`."""
    # The topic name of a conflicting Topic would point at the other Topic, which has the records.
    is_conflicting = condition(obj.get("status") or {}, "Ready").get("reason") == Reason.RESOURCE_CONFLICT
    name = topic_name(obj) if obj["kind"] == TOPIC and not is_conflicting else obj["metadata"]["name"]
    namespace = obj["metadata"].get("namespace")
    return f"{obj['kind']} {namespace}/{name}" if namespace else f"{obj['kind']} {name}"


def _abnormal_conditions(status: Mapping[str, Any], problem_messages: Iterable[str]) -> list[dict[str, Any]]:
    """Return a failing Ready condition, and the other abnormal conditions that have a different reason.

    A condition is omitted if it repeats one of the messages of `status.problems`.
    """
    repeated = tuple(problem_messages)
    conditions = [
        entry for entry in status.get("conditions") or () if not entry["message"].startswith(repeated)
    ]
    abnormal = [entry for entry in conditions if entry["type"] == "Ready" and entry["status"] == "False"]
    ready_reasons = {entry["reason"] for entry in abnormal}
    for entry in conditions:
        # A positive condition is true when all is well. Any other condition names a problem.
        abnormal_status = "False" if entry["type"] in POSITIVE else "True"
        if entry["status"] != abnormal_status or entry["type"] in _SUMMARIES:
            continue
        if entry["reason"] not in ready_reasons:
            abnormal.append(entry)
    return abnormal


def tenant_line(tenant: Mapping[str, Any]) -> str:
    """Summarize an entry of `Cluster.status.tenants`."""
    limits = tenant.get("limits") or {}
    usage = (
        f"{name} {used} of {limits[name]}" if name in limits else f"{name} {used}"
        for name, used in tenant["usage"].items()
    )
    return f'tenant {tenant["namespace"]} (prefix "{tenant["prefix"]}"): {", ".join(usage)}'


def bucket_line(status: Mapping[str, Any]) -> str:
    """Summarize the state of a Cluster's bucket. The result is empty if there is no bucket or no report yet."""
    reachable, protected = condition(status, REACHABLE), condition(status, PROTECTED)
    if reachable.get("reason") == Reason.BROKERS_NOT_REPORTING:
        return "bucket: unknown, because a broker cannot be polled"
    if reachable.get("status") not in ("True", "False"):
        return ""
    is_reachable = reachable["status"] == "True"
    if reachable["reason"] == Reason.BUCKET_OPERATION_FAILING:
        parts = ["an operation is failing"]
    elif is_reachable:
        parts = ["reachable"]
    else:
        parts = [f"cannot be used ({reachable['reason']})"]
    # Uploads are not reported as healthy next to a bucket that cannot be used.
    if is_reachable or protected.get("status") != "True":
        parts.append(
            _UPLOAD_STATE_BY_REASON.get(protected.get("reason", ""), "the state of uploads is unknown")
        )
    pressure = condition(status, DISK_PRESSURE)
    if pressure:
        parts.append(
            "producers are rejected"
            if pressure["reason"] == Reason.PRODUCERS_REFUSED
            else "producers are throttled"
        )
    point = f"; {status['restorePoint']['message']}" if "restorePoint" in status else ""
    return f"bucket: {', '.join(parts)}{point}"


def bucket_problems(status: Mapping[str, Any]) -> list[str]:
    """Return the messages of a Cluster's failing bucket conditions."""
    conditions = [condition(status, kind) for kind in POSITIVE]
    return [
        f"{entry['reason']}: {entry['message']}" for entry in conditions if entry.get("status") == "False"
    ]


def age(created: str | None, now_ms: int) -> str:
    """Return the time since an RFC 3339 moment as kubectl shows it: 5s, 3m, 2h, 12d."""
    if not created:
        return ""
    return short_age(now_ms - parse_time_ms(created))
