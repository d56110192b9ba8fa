"""Decides why a group is behind. `strandline groups describe` and the console both show this result.

`diagnose` is a pure function of the group's lag and of the `Activity` that the brokers have measured. It looks for:

| cause | evidence |
|---|---|
| a stuck partition | Records wait, the offset does not move, and the member is not working through another backlog. |
| an open transaction | The same, but the waiting records follow the start of an open transaction. |
| a slow member | It commits and never lacks work, but records arrive faster, or other members are much faster. |
| repeated rebalances | Members are replaced again and again, or keep requesting a new assignment. |
| a stuck rebalance | The coordinator has long waited for a member to take part. |
| an offset beyond the end | The committed offset is greater than the end of its partition. |
| expired locks | The members of a share group have recently failed to acknowledge records in time. |

An application is blamed only if `cluster_causes` finds nothing in the cluster that explains the same evidence.

A backlog alone is no finding. Clients read one partition for minutes before they turn to the next, and a deployment
replaces every member once, so neither is a finding either. If facts are missing, the diagnosis says what is unknown.

A throttled member gets no other finding, and no member is called stuck or slow while a classic group rebalances.
Repeated rebalances end as a finding after two minutes and two missed repeats, or when the group keeps up.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final

from strandline_broker.group.awaited import AwaitedMember, Step
from strandline_broker.group.progress import PartitionActivity
from strandline_broker.group.rebalances import Cause, Trigger
from strandline_broker.share.failures import ExpiredLocks
from strandline_cli.client.admin import cluster_causes
from strandline_cli.client.admin.findings import (
    Diagnosis,
    Finding,
    Kind,
    name_client,
    name_partitions,
    period,
)
from strandline_cli.client.admin.group_facts import Activity
from strandline_cli.client.admin.groups import SHARE, Group, Member, PartitionLag
from strandline_cli.client.admin.remedies import remedy_for_overload
from strandline_cli.client.positions import Partition
from strandline_cluster.reports.wording import first_names, plural

OBSERVATION_MS: Final = 30_000
"""How long a member is observed before its progress is judged. Clients commit every five seconds by default."""
_MIN_STUCK_MS: Final = 70_000
"""A shorter pause may be normal, because Kafka Streams commits every 30 seconds, and a Kafka Connect sink every 60."""
_MAX_POLL_INTERVAL_MS: Final = 300_000
"""With default settings, a working consumer may take this long for the records of one poll, and commits only afterwards."""
_SLOWER_FACTOR: Final = 3
"""A member is slow if its peers are this many times faster."""
_MIN_SLOW_BACKLOG_S: Final = 60
"""A member that will have caught up within this time is not slow."""
_MIN_REPEATS: Final = 3
"""How many cycles of rebalances count as a loop."""
_MIN_RECENT_MS: Final = 120_000
"""A loop is reported for at least this long after its last rebalance."""
_RECENT_LOCKS_MS: Final = 600_000
"""How long expired locks are reported. A worker with a large batch fetches, and loses locks, only every few minutes."""
_POLL_ADVICE: Final = "lower max.poll.records or raise max.poll.interval.ms"
_LOOP_TEXTS: Final[Mapping[str, tuple[str, str]]] = {
    Cause.LEFT: (
        "left",
        f"Check whether it restarts. If it only polls too rarely, {_POLL_ADVICE}.",
    ),
    Cause.SESSION_TIMEOUT: (
        "lost its session",
        f"Check it for crashes, long pauses and network failures. For a static member, also {_POLL_ADVICE}.",
    ),
    Cause.REBALANCE_TIMEOUT: ("missed a rebalance", f"It polls too rarely, so {_POLL_ADVICE}."),
    Cause.RESTARTED: (
        "restarted",
        "Check it for crashes, and that no other process has its group.instance.id.",
    ),
    Cause.REJOINED: (
        "requested a new assignment",
        "Check whether its subscription or its topics keep changing.",
    ),
}
"""For each cause of a loop, what the client did and the advice."""
_STEP_TEXTS: Final[Mapping[str, str]] = {
    Step.JOIN: "to rejoin",
    Step.SYNC: "to complete the assignment",
    Step.REVOKE: "to give up partitions",
}


def is_caught_up(rows: Sequence[PartitionLag]) -> bool:
    """Return whether a group is known to have no lag, so that there is nothing to explain."""
    return bool(rows) and all(row.lag == 0 and not row.is_beyond_end for row in rows)


def diagnose(group: Group, rows: Sequence[PartitionLag], activity: Activity) -> Diagnosis:
    """Return why a group with this progress is behind."""
    if is_caught_up(rows):
        return Diagnosis(seconds_left=0)
    loop = None if _keeps_up(rows, activity) else _rebalance_loop(activity.cycles)
    stuck_rebalance = _stuck_rebalance(group, activity.awaited)
    findings = (
        stuck_rebalance,
        # Members also rejoin if the coordinator cannot store their assignment.
        cluster_causes.failing_commits(group, activity) or loop,
        cluster_causes.offline_partitions(rows, activity),
        *cluster_causes.throttled_members(rows, activity),
        _offsets_beyond_end(group, rows),
        _expired_locks(activity.locks),
    )
    diagnosis = Diagnosis([finding for finding in findings if finding], list(activity.missing))
    if not group.members:
        diagnosis.unknown.append("the group has no members")
        return diagnosis
    if without_lag := [row.key for row in rows if row.lag is None]:
        diagnosis.unknown.append(f"the lag of {name_partitions(without_lag)} is not available")
    if group.is_rebalancing:
        # The members wait for the rebalance, so their progress and their partitions prove nothing.
        if stuck_rebalance is None:
            diagnosis.unknown.append("the group is rebalancing")
        return diagnosis
    if unassigned := [row.key for row in rows if row.lag and not row.members]:
        diagnosis.unknown.append(f"no member is assigned to {name_partitions(unassigned)}")
    if group.type == SHARE and not diagnosis.findings:
        diagnosis.unknown.append(
            "no expired locks are reported, and the speed of a share group is not measured"
        )
    if group.type != SHARE and activity.partitions is not None and not activity.commit_problem:
        _add_member_findings(diagnosis, group, {row.key: row for row in rows}, activity)
    return diagnosis


def _offsets_beyond_end(group: Group, rows: Sequence[PartitionLag]) -> Finding | None:
    beyond = [row for row in rows if row.is_beyond_end]
    if not beyond:
        return None
    first, partitions = beyond[0], [row.key for row in beyond]
    message = (
        f"The lag of 0 in {name_partitions(partitions)} proves nothing. The group has committed offset "
        f"{first.committed:,} in {first.topic}-{first.partition}, which ends at {first.end:,}."
    )
    remedy = "Stop the group's members, and choose" if group.members else "Choose"
    advice = (
        "The offset is wrong, or the partition has lost records. A consumer that starts there applies auto.offset.reset. "
        f"{remedy} the offset with: strandline groups reset"
    )
    return Finding(Kind.OFFSET_BEYOND_END, message, advice, partitions=partitions)


# -- stuck partitions and slow members ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Workload:
    """A member with the lag and the activity of all its partitions. Rates are in offsets per second."""

    member: Member
    rows: Sequence[PartitionLag]
    """The largest lag first."""
    activities: Mapping[Partition, PartitionActivity]

    @property
    def lag(self) -> int:
        return sum(row.lag or 0 for row in self.rows)

    @property
    def commit_interval_ms(self) -> int:
        """The time between the member's commits, or 0 if it has not committed.

        Partitions that have advanced in the window take precedence, because the gap of an idle partition is outdated.
        """
        parts = self.activities.values()
        advancing = [part for part in parts if part.consumed]
        return min(filter(None, (part.commit_gap_ms for part in advancing or parts)), default=0)

    @property
    def window_ms(self) -> int:
        return min(part.window_ms for part in self.activities.values())

    @property
    def backlog_period_ms(self) -> int:
        """The period between two commits over which the rate is measured, or 0 if the window has to serve instead."""
        period_ms = min(part.backlog_period_ms for part in self.activities.values())
        return period_ms if period_ms >= max(OBSERVATION_MS, 2 * self.reading_interval_ms) else 0

    @property
    def reading_interval_ms(self) -> int:
        return max(part.reading_interval_ms for part in self.activities.values())

    @property
    def consume_rate(self) -> float:
        parts = self.activities.values()
        if self.backlog_period_ms:
            return sum(1000 * part.backlog_consumed / part.backlog_period_ms for part in parts)
        return sum(1000 * part.consumed / part.window_ms for part in parts)

    @property
    def rate_error(self) -> float:
        """The share of the measured time whose work may be missing from `consume_rate`."""
        if self.backlog_period_ms:
            return self.reading_interval_ms / self.backlog_period_ms
        return 2 * self.commit_interval_ms / self.window_ms

    @property
    def produce_rate(self) -> float:
        return sum(1000 * part.produced / part.window_ms for part in self.activities.values())

    @property
    def has_reliable_rate(self) -> bool:
        """Whether the window has enough commits to compute a rate."""
        return self.consume_rate > 0 and self.rate_error < 1

    @property
    def max_consume_rate(self) -> float:
        """An upper limit for a reliable rate, which allows for records that are processed but not committed yet."""
        return self.consume_rate / (1 - self.rate_error)

    @property
    def has_hot_partition(self) -> bool:
        """Whether one partition alone receives more records than the member can commit."""
        rates = (1000 * part.produced / part.window_ms for part in self.activities.values())
        return max(rates) > self.max_consume_rate

    @property
    def seconds_left(self) -> float | None:
        """The time until the member has caught up, or None if its lag does not fall."""
        surplus = self.consume_rate - self.produce_rate
        return self.lag / surplus if surplus > 0 else None


def _workload_of(
    member: Member, rows: Mapping[Partition, PartitionLag], activity: Activity
) -> _Workload | None:
    """Return a member's workload, or None unless it was observed long enough in each of its partitions."""
    activities = {}
    for partition in member.partitions:
        part = (activity.partitions or {}).get(partition)
        if (
            part is None
            or part.window_ms < OBSERVATION_MS
            or not member.member_id.endswith(part.member_id_suffix)
        ):
            return None
        activities[partition] = part
    own_rows = sorted((rows[partition] for partition in activities), key=lambda row: -(row.lag or 0))
    return _Workload(member, own_rows, activities) if activities else None


def _add_member_findings(
    diagnosis: Diagnosis,
    group: Group,
    rows: Mapping[Partition, PartitionLag],
    activity: Activity,
) -> None:
    """Add the stuck partitions, the slow members and the time left."""
    workloads, unobserved_count = [], 0
    for member in group.members:
        if workload := _workload_of(member, rows, activity):
            workloads.append(workload)
        elif any(rows[partition].lag for partition in member.partitions):
            unobserved_count += 1

    rates_by_topics: dict[frozenset[str], dict[str, float]] = defaultdict(dict)
    for workload in workloads:
        if workload.has_reliable_rate:
            rates_by_topics[_topics_of(workload)][workload.member.member_id] = workload.consume_rate
    lagging = sorted((workload for workload in workloads if workload.lag), key=lambda workload: -workload.lag)
    has_commits = any(row.committed is not None for row in rows.values())
    throttled = {finding.member_id for finding in diagnosis.findings if finding.kind is Kind.THROTTLED}
    for workload in lagging:
        if workload.member.member_id not in throttled:
            rates = rates_by_topics[_topics_of(workload)]
            _judge_member(diagnosis, group, workload, activity, rates, has_commits=has_commits)
    if unobserved_count:
        diagnosis.unknown.append(
            f"the progress of {plural(unobserved_count, 'member')} has not been measured for {period(OBSERVATION_MS)} yet"
        )
    is_advancing = all(finding.kind in (Kind.SLOW_MEMBER, Kind.THROTTLED) for finding in diagnosis.findings)
    if is_advancing and not diagnosis.unknown:
        diagnosis.seconds_left = _seconds_left(lagging)


def _judge_member(
    diagnosis: Diagnosis,
    group: Group,
    workload: _Workload,
    activity: Activity,
    rates: Mapping[str, float],
    *,
    has_commits: bool,
) -> None:
    """Add the findings or the doubts about a member with lag. `has_commits` tells whether its group has any commit."""
    if stuck := _stuck_partitions(workload, activity.stable_offsets):
        for finding in stuck:
            if finding.kind is Kind.OPEN_TRANSACTION:
                diagnosis.findings.append(finding)
            elif habit := _harmless_explanation(workload, finding.partitions, has_commits=has_commits):
                client = name_client(workload.member.client_id, workload.member.host)
                diagnosis.unknown.append(
                    f"{client} is stuck in {name_partitions(finding.partitions)} or {habit}"
                )
            else:
                diagnosis.findings.append(cluster_causes.attribute(finding, workload.member, activity))
    elif slow := _slow_member(group, workload, rates):
        diagnosis.findings.append(cluster_causes.attribute(slow, workload.member, activity))
    elif doubt := _doubt_about(workload):
        diagnosis.unknown.append(doubt)


def _topics_of(workload: _Workload) -> frozenset[str]:
    return frozenset(topic for topic, _ in workload.activities)


def _seconds_left(lagging: Sequence[_Workload]) -> int | None:
    """Return the time that the slowest member needs. Members cannot help each other, so the group's rate is misleading."""
    times = [workload.seconds_left for workload in lagging if _is_backlogged(workload)]
    return None if not times or None in times else round(max(filter(None, times)))


def _is_backlogged(workload: _Workload) -> bool:
    """Return whether a member had work throughout the window, so that its rate is its capacity."""
    return any(workload.activities[row.key].is_backlogged for row in workload.rows if row.lag)


def _stuck_after_ms(workload: _Workload) -> int:
    """Return how long records may wait. The last gap is too short if its records arrived just before a periodic commit."""
    longest_gap_ms = max(part.longest_commit_gap_ms for part in workload.activities.values())
    return max(
        OBSERVATION_MS, 2 * workload.commit_interval_ms, min(2 * longest_gap_ms, _MAX_POLL_INTERVAL_MS)
    )


def _is_busy_with_backlog(workload: _Workload) -> bool:
    """Return whether a member has recently committed a part of a backlog, which explains why other partitions wait."""
    limit_ms = _stuck_after_ms(workload)
    ages_ms = (part.backlog_commit_age_ms for part in workload.activities.values())
    return any(age_ms is not None and age_ms < limit_ms for age_ms in ages_ms)


def _stuck_partitions(workload: _Workload, stable_offsets: Mapping[Partition, int]) -> list[Finding]:
    if _is_busy_with_backlog(workload):
        return []
    limit_ms = _stuck_after_ms(workload)
    rows_by_kind: dict[Kind, list[PartitionLag]] = defaultdict(list)
    for row in workload.rows:
        part = workload.activities[row.key]
        if not row.lag or row.end is None or part.waiting_ms < limit_ms:
            continue
        if row.committed is not None and row.committed != part.offset:
            return []  # The member has resumed since the last reading.
        undecided_offsets = row.end - stable_offsets.get(row.key, row.end)
        rows_by_kind[Kind.OPEN_TRANSACTION if row.lag <= undecided_offsets else Kind.STUCK_PARTITION].append(
            row
        )
    return [_stuck_finding(kind, workload, rows) for kind, rows in rows_by_kind.items()]


def _stuck_finding(kind: Kind, workload: _Workload, rows: Sequence[PartitionLag]) -> Finding:
    member, partitions = workload.member, [row.key for row in rows]
    waited_ms = min(workload.activities[partition].waiting_ms for partition in partitions)
    message = (
        f"{name_client(member.client_id, member.host)} has not advanced in {name_partitions(partitions)} "
        f"for {period(waited_ms)}, with a lag of {sum(row.lag or 0 for row in rows):,}."
    )
    if kind is Kind.OPEN_TRANSACTION:
        advice = (
            "An open transaction blocks read_committed consumers there. Find it with: strandline transactions"
        )
    else:
        advice = (
            "Check its log for a failing record, or for a call or a write that hangs. "
            "The next record need not be the cause."
        )
        if waited_ms < _MAX_POLL_INTERVAL_MS:
            advice += " The member may only commit rarely, so check again in a few minutes."
    return Finding(kind, message, advice, member.member_id, partitions)


def _harmless_explanation(
    workload: _Workload, partitions: Sequence[Partition], *, has_commits: bool
) -> str | None:
    """Return how a working member could produce the same offsets as one that is stuck in these partitions, or None."""
    if not has_commits:
        return "never commits, since the group has no committed offset"
    lags = {row.key: row.lag for row in workload.rows}
    parts = [workload.activities[partition] for partition in partitions if lags[partition] != 1]
    if not parts:
        return "commits one offset too low, since only one record waits"
    if max(part.stalled_ms for part in parts) < _MIN_STUCK_MS:
        return "only commits rarely, so check again in a minute"
    return None


def _slow_member(group: Group, workload: _Workload, rates: Mapping[str, float]) -> Finding | None:
    """Return a finding if a member is slow. `rates` has the rates of all members that read the same topics."""
    if not workload.has_reliable_rate or not _is_backlogged(workload):
        return None
    member, seconds_left = workload.member, workload.seconds_left
    if seconds_left is not None and seconds_left < _MIN_SLOW_BACKLOG_S:
        return None
    peer_rate = median([rate for member_id, rate in rates.items() if member_id != member.member_id] or [0.0])
    if peer_rate > _SLOWER_FACTOR * workload.max_consume_rate:
        comparison = f"other members commit {_rate(peer_rate)}"
        advice = "Check its CPU, its node and the systems that it calls."
    elif workload.produce_rate > workload.max_consume_rate:
        comparison = f"its partitions receive {_rate(workload.produce_rate)}"
        remedy = remedy_for_overload(group, member, has_hot_partition=workload.has_hot_partition)
        advice = f"Make it faster, or {remedy}."
    else:
        return None
    message = f"{name_client(member.client_id, member.host)} commits {_rate(workload.consume_rate)}, while {comparison}."
    if seconds_left is not None:
        message += f" It needs about {period(1000 * seconds_left)} to catch up."
    return Finding(
        Kind.SLOW_MEMBER, message, advice, member.member_id, [row.key for row in workload.rows if row.lag]
    )


def _rate(per_second: float) -> str:
    return f"{per_second:,.0f} records/s" if per_second >= 10 else f"{per_second:.2g} records/s"


def _doubt_about(workload: _Workload) -> str | None:
    """Return why a lagging member without a finding may still be stuck or slow, or None if it is neither."""
    client = name_client(workload.member.client_id, workload.member.host)
    uncommitted = [row.key for row in workload.rows if row.counts_from_first_record]
    if uncommitted and not _is_busy_with_backlog(workload):
        return f"{client} has no commit in {name_partitions(uncommitted)}, so it is stuck or has started at the end"
    if _is_backlogged(workload) and not workload.has_reliable_rate:
        return f"{client} commits too rarely to measure its speed"
    if _is_backlogged(workload) and workload.seconds_left is None:
        return f"{client} commits about as many records as arrive, so it may be too slow to catch up"
    return None


# -- rebalances and locks ----------------------------------------------------------------------------------------------


def _keeps_up(rows: Sequence[PartitionLag], activity: Activity) -> bool:
    """Return whether each partition with lag advances without a backlog, so that past rebalances explain nothing."""
    parts = [(activity.partitions or {}).get(row.key) for row in rows if row.lag != 0]
    return bool(parts) and all(
        part and part.window_ms >= OBSERVATION_MS and part.consumed and not part.is_backlogged
        for part in parts
    )


def _is_running_loop(repeats: Sequence[Trigger]) -> bool:
    """Return whether there are enough repeats, and the next one is not long overdue."""
    if len(repeats) < _MIN_REPEATS:
        return False
    period_ms = (repeats[0].age_ms - repeats[-1].age_ms) / (len(repeats) - 1)
    return repeats[-1].age_ms <= max(_MIN_RECENT_MS, 2 * period_ms)


def _rebalance_loop(cycles: Sequence[Trigger]) -> Finding | None:
    if not _is_running_loop(cycles):
        return None
    ((cause, _),) = Counter(trigger.cause for trigger in cycles).most_common(1)
    last = [trigger for trigger in cycles if trigger.cause == cause][-1]
    action, advice = _LOOP_TEXTS.get(cause, _LOOP_TEXTS[Cause.LEFT])
    message = (
        f"{name_client(last.client_id, last.host)} {action} {period(last.age_ms)} ago. Members were replaced or "
        f"rejoined {len(cycles)} times in a row in the last {period(cycles[0].age_ms)}."
    )
    if last.client_reason:
        message += f' The client reported "{last.client_reason}".'
    if cause != Cause.REJOINED:
        advice += " Ignore this if deployments or an autoscaler have replaced the members that often."
    return Finding(Kind.REPEATED_REBALANCES, message, advice, client_reason=last.client_reason or None)


def _stuck_rebalance(group: Group, awaited: Sequence[AwaitedMember]) -> Finding | None:
    overdue = [member for member in awaited if member.waited_ms >= OBSERVATION_MS]
    if not overdue:
        return None
    first = overdue[0]
    clients = first_names([name_client(member.client_id, member.host) for member in overdue])
    step = _STEP_TEXTS.get(first.step, "to take part")
    outcome = "The group continues without" if first.is_kept else "The coordinator removes"
    message = (
        f"A rebalance has waited {period(first.waited_ms)} for {clients} {step}. "
        f"{outcome} {name_client(first.client_id, first.host)} in at most {period(first.left_ms)}."
    )
    advice = (
        "A consumer takes part only when it polls. Check its log for a crash, a call that hangs, or a slow batch. "
        "A consumer that has crashed is removed when its session expires."
    )
    member_ids = (member.member_id for member in group.members)
    member_id = next((full_id for full_id in member_ids if full_id.endswith(first.member_id_suffix)), None)
    return Finding(Kind.STUCK_REBALANCE, message, advice, member_id)


def _expired_locks(locks: Sequence[tuple[Partition, ExpiredLocks]]) -> Finding | None:
    recent = [
        (partition, expired)
        for partition, expired in locks
        if expired.age_ms <= max(_RECENT_LOCKS_MS, 2 * expired.lock_duration_ms)
    ]
    if not recent:
        return None
    partitions = sorted({partition for partition, _ in recent})
    last = min((expired for _, expired in recent), key=lambda expired: expired.age_ms)
    message = (
        f"The locks of {plural(last.last_records, 'record')} expired {period(last.age_ms)} ago, and "
        f"{sum(expired.records for _, expired in recent):,} in {name_partitions(partitions)} since the brokers started. "
        "Such records are delivered again, up to the delivery limit."
    )
    advice = (
        f"A worker gets whole batches, and must finish them within {period(last.lock_duration_ms)}. "
        "Produce smaller batches, lower max.poll.records, or raise share.record.lock.duration.ms."
    )
    return Finding(Kind.EXPIRED_LOCKS, message, advice, partitions=partitions)
