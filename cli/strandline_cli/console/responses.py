"""Defines the JSON that the console's server sends to the browser.

`server` gets a dataclass of `results` from `queries`, and passes it to the function here that matches the URL. These
functions send no requests. A value that is unknown becomes null. If the broker did not provide a whole section, such as
the ACLs, the response has the reason in the field `problem`.

Brokers serve the same front end on their own HTTP port. The overview and the topic details therefore have the same
fields as a broker's `/v1/overview` and `/v1/topics/NAME`, so that the front end displays both with the same code.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.share.failures import FailedRecords
from strandline_cli.client.admin.acls import Acl
from strandline_cli.client.admin.groups import SHARE, Member, PartitionLag
from strandline_cli.client.admin.losses import total_failed
from strandline_cli.client.counting import RecordCount
from strandline_cli.console.results import (
    NO_LEADER,
    AclList,
    BrokerSummary,
    ClusterSummary,
    GroupDetails,
    GroupList,
    PartitionDetails,
    Settings,
    TopicDetails,
    TopicPolicy,
    Unavailable,
)

Json = dict[str, Any]


def overview_json(cluster: ClusterSummary) -> Json:
    """Return the response of `/v1/overview`.

    A topic's field `short` lists the partitions that have fewer in-sync replicas than replicas.
    """
    return {
        "cluster": cluster.server,
        "timeMs": cluster.time_ms,
        "brokers": [_broker_json(broker) for broker in cluster.brokers],
        "topics": [
            {"name": topic.name, "leaders": topic.leaders, "short": topic.under_replicated}
            for topic in cluster.topics
        ],
        "offline": cluster.offline_count,
        "restricted": cluster.is_restricted,
    }


def _broker_json(broker: BrokerSummary) -> Json:
    return {
        "id": broker.broker_id,
        "state": "running" if broker.address else "unavailable",
        "addresses": [broker.address] if broker.address else [],
        "leads": broker.leader_count,
        "replicas": broker.replica_count,
    }


def counts_json(counts: Mapping[str, RecordCount]) -> Json:
    """Return the response of `/v1/counts`."""
    return {name: _count_json(count) for name, count in counts.items()}


def _count_json(count: RecordCount | None) -> Json:
    if count is None:
        return {"records": None, "isExact": False}
    return {"records": count.records, "isExact": count.is_exact}


def policies_json(policies: Mapping[str, TopicPolicy]) -> Json:
    """Return the response of `/v1/policies`."""
    return {
        name: {
            "replicas": policy.replicas,
            "cleanupPolicy": policy.cleanup_policy,
            "retentionMs": policy.retention_ms,
            "retentionBytes": policy.retention_bytes,
        }
        for name, policy in policies.items()
    }


def topic_json(topic: TopicDetails) -> Json:
    """Return the response of `/v1/topics/NAME`."""
    settings = (
        {"config": None, "defaults": None} if topic.settings is None else _settings_json(topic.settings)
    )
    return {
        "name": topic.name,
        "partitions": [_partition_json(partition) for partition in topic.partitions],
        **settings,
    }


def _partition_json(partition: PartitionDetails) -> Json:
    info, transaction = partition.info, partition.open_transaction
    return {
        "partition": info.partition,
        "leader": NO_LEADER if info.leader is None else info.leader,
        "replicas": info.replicas,
        "inSync": info.isr,
        "start": info.start,
        "end": info.end,
        "stable": partition.stable_offset,
        "logStart": partition.log_start,
        "transaction": transaction and {"id": transaction.transactional_id, "startMs": transaction.start_ms},
        **_count_json(partition.record_count),
    }


def _settings_json(settings: Settings | Unavailable) -> Json:
    if isinstance(settings, Unavailable):
        return {"problem": settings.reason}
    return {"config": settings.own, "defaults": settings.defaults}


def groups_json(groups: GroupList) -> Json:
    """Return the response of `/v1/groups`.

    Every group has a name, a type and a state. A group that was described also has its number of members. If its
    progress is known too, `lags`, `losses` and `skips` each map a topic's name to a count.
    """
    rows = []
    for listing in groups.listings:
        row: Json = {"name": listing.name, "type": listing.type, "state": listing.state}
        group = groups.described.get(listing.name)
        if group is not None:
            row |= {"members": len(group.members), "lags": None, "losses": None}
        if listing.name in groups.health:
            row |= groups.health[listing.name].to_json()
        by_topic = groups.progress.get(listing.name)
        if by_topic is not None:
            row["lags"] = {topic: progress.lag for topic, progress in by_topic.items()}
            row["losses"] = {topic: progress.lost for topic, progress in by_topic.items()}
            row["skips"] = {topic: progress.skipped for topic, progress in by_topic.items()}
            if listing.type == SHARE:
                row |= _failed_records_json(total_failed(progress.failed for progress in by_topic.values()))
                row["exhausted"] = groups.exhausted.get(listing.name)
        rows.append(row)
    return {"groups": rows, "errors": groups.errors}


def group_json(details: GroupDetails) -> Json:
    """Return the response of `/v1/group`."""
    group = details.group
    response: Json = {
        "name": group.name,
        "type": group.type,
        "state": group.state,
        "coordinator": group.coordinator,
        "assignor": group.assignor,
        **details.activity.to_json(),
        "diagnosis": details.diagnosis.to_json(),
        "settings": None if details.share_settings is None else _settings_json(details.share_settings),
        "members": [_member_json(member) for member in group.members],
        "partitions": [
            _progress_json(progress, is_share_group=group.type == SHARE)
            | details.activity.partition_json(progress.key)
            for progress in details.partitions
        ],
    }
    if group.type == SHARE:
        response |= _failed_records_json(total_failed(row.failed for row in details.partitions))
        response["exhausted"] = details.exhausted
    return response


def _failed_records_json(failed: FailedRecords | None) -> Json:
    """Return how many records a share group has given up on, or nulls if that is unknown."""
    if failed is None:
        return {"dropped": None, "deadLetters": None, "rejected": None}
    return {"dropped": failed.dropped, "deadLetters": failed.dead_letters, "rejected": failed.rejected}


def _member_json(member: Member) -> Json:
    return {
        "id": member.member_id,
        "client": member.client_id,
        "host": member.host,
        "instance": member.instance_id,
    }


def _progress_json(progress: PartitionLag, *, is_share_group: bool) -> Json:
    """Return a group's progress in one partition.

    A consumer group assigns a partition to one member, which is `member`. The members of a share group read a partition
    together, so they appear only in `members`.
    """
    member_ids = [member.member_id for member in progress.members]
    return {
        **progress.to_json(),
        "member": member_ids[0] if member_ids and not is_share_group else None,
        "members": member_ids,
    }


def acls_json(listed: AclList | Unavailable) -> Json:
    """Return the response of `/v1/acls`."""
    if isinstance(listed, Unavailable):
        return {"acls": [], "problem": listed.reason}
    return {"acls": [_acl_json(acl) for acl in listed.acls]}


def _acl_json(acl: Acl) -> Json:
    return {
        "principal": acl.principal,
        "type": acl.resource_type,
        "name": acl.resource_name,
        "prefixed": acl.pattern_type == "Prefixed",
        "operation": acl.operation,
        "permission": acl.permission,
        "host": acl.host,
    }
