"""Finds the causes of a group's lag that lie in the cluster, so that `diagnosis` does not blame the application for them.

A quota, an offline partition and a coordinator that cannot store commits are findings of their own. A broker's problem or a
replica that is out of sync often affects no consumer, so it is reported only for a member that looks stuck or slow.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from strandline_broker.security.throttles import WINDOW_MS
from strandline_cli.client.admin.findings import Finding, Kind, name_client, name_partitions, period
from strandline_cli.client.admin.group_facts import Activity
from strandline_cli.client.admin.groups import Group, Member, PartitionLag
from strandline_cluster.reports.wording import name_brokers

_MIN_PAUSED_MS: Final = WINDOW_MS // 10
"""Shorter pauses do not explain a lag."""
_STATUS_ADVICE: Final = "Repair the cluster first; see: strandline status"
_FOLLOWER_ADVICE: Final = (
    "A consumer with client.rack may be reading from that replica; see: strandline status. "
    "If the member has no client.rack, check its log."
)
_OUTPUT_ADVICE: Final = (
    "That blocks the member if it writes there; see: strandline status. Otherwise check the member's log."
)
_QUOTA_ADVICE: Final = (
    "A faster consumer will not help, unless the pauses belong to another client with the same id. "
    "Raise the quota of its user, client id or tenant; see: strandline quotas"
)


def failing_commits(group: Group, activity: Activity) -> Finding | None:
    """Return a finding if the coordinator cannot store the group's commits."""
    if activity.commit_problem is None:
        return None
    message = (
        f"Broker {group.coordinator} cannot store the group's commits, and reports {activity.commit_problem}."
    )
    return Finding(Kind.CLUSTER_PROBLEM, message, _STATUS_ADVICE)


def offline_partitions(rows: Sequence[PartitionLag], activity: Activity) -> Finding | None:
    """Return a finding if some of the group's partitions have no leader."""
    offline = [
        row.key for row in rows if row.key in activity.replicas and activity.replicas[row.key].leader is None
    ]
    if not offline:
        return None
    return Finding(
        Kind.CLUSTER_PROBLEM,
        f"No broker leads {name_partitions(offline)}.",
        _STATUS_ADVICE,
        partitions=offline,
    )


def throttled_members(rows: Sequence[PartitionLag], activity: Activity) -> list[Finding]:
    """Return a finding for each member that has lag, and that a quota has paused for a considerable time."""
    lags = {row.key: row.lag for row in rows if row.lag}
    findings: dict[str, Finding] = {}
    for member, client_id, broker_id, limit, paused_ms in activity.throttling or ():
        lagging = sorted(filter(lags.get, member.partitions), key=lambda partition: -lags[partition])
        if lagging and paused_ms >= _MIN_PAUSED_MS and member.member_id not in findings:
            message = (
                f"Broker {broker_id} has paused {name_client(client_id, member.host)} for {period(paused_ms)} "
                f"of the last {period(WINDOW_MS)}, because of the quota {limit}."
            )
            findings[member.member_id] = Finding(
                Kind.THROTTLED, message, _QUOTA_ADVICE, member.member_id, lagging
            )
    return list(findings.values())


def attribute(finding: Finding, member: Member, activity: Activity) -> Finding:
    """Return the finding about a stuck or slow member, as a problem of the cluster if the cluster may be the cause."""
    # An error in one partition can stop a consumer in all of them.
    for partition in member.partitions:
        if problem := activity.problems.get(partition):
            name = name_partitions([partition])
            evidence = f"Broker {problem.broker_id}, which it needs for {name}, reports {problem.reason}."
            return _as_cluster_problem(finding, evidence, _STATUS_ADVICE)
    for partition in finding.partitions:
        replicas = activity.replicas.get(partition)
        if replicas and replicas.out_of_sync:
            evidence = (
                f"{name_partitions([partition])} is out of sync on {name_brokers(replicas.out_of_sync)}."
            )
            return _as_cluster_problem(finding, evidence, _FOLLOWER_ADVICE)
    if activity.offline:
        evidence = f"No broker leads {name_partitions(activity.offline)}."
        return _as_cluster_problem(finding, evidence, _OUTPUT_ADVICE)
    return finding


def _as_cluster_problem(finding: Finding, evidence: str, advice: str) -> Finding:
    return replace(finding, kind=Kind.CLUSTER_PROBLEM, message=f"{finding.message} {evidence}", advice=advice)
