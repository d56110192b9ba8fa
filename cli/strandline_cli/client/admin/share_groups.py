"""Queries and changes share groups (KIP-932), which librdkafka's admin client neither lists nor describes.

A share group has a start offset in each partition instead of a committed offset. For records from that offset on, the
brokers keep *delivery state*: whether a record is acknowledged, and how often it was delivered. A record that still
fails after the last permitted delivery is *dropped*, unless the group has a dead-letter topic. The brokers list a
dropped record as *exhausted* until a requeue has written it again.

Commands use these functions through `all_groups`, which presents share groups and consumer groups in the same way.
"""

import contextlib
from collections.abc import Collection
from functools import partial

import click

from strandline_broker.share import exhausted
from strandline_cli.client.admin.committed import Offsets
from strandline_cli.client.admin.groups import SHARE, Group, Member
from strandline_cli.client.admin.protocol_admin import ProtocolAdmin
from strandline_cli.client.positions import Partition
from strandline_client.kafka.errors import RequestError
from strandline_client.kafka.requests.configs import Resource, read_group_values
from strandline_client.kafka.requests.groups import (
    ShareOffset,
    alter_share_offsets,
    delete_share_offsets,
    describe_share_group,
    read_share_offsets,
)
from strandline_cluster.settings.group_config import DROPPED_PREFIX, MAX_EXHAUSTED_KEYS, exhausted_key
from strandline_protocol.apis import ApiKey

_DROPPED_TIMEOUT_S = 5.0
"""How long `dropped_records` waits for each leader."""


def is_supported(admin: ProtocolAdmin) -> bool:
    """Return whether the brokers implement share groups. The cluster may still have them disabled."""
    return admin.supports(ApiKey.SHARE_GROUP_DESCRIBE)


def describe_group(admin: ProtocolAdmin, name: str) -> Group | None:
    """Return a share group, or None if there is no share group of this name."""
    coordinator, description = admin.call(partial(describe_share_group, group=name))
    if description is None:
        return None
    members = [
        Member(
            member_id=member.member_id,
            client_id=member.client_id,
            host=member.client_host,
            instance_id=None,  # Share groups have no static members.
            partitions=sorted(
                (topic.topic_name, number)
                for topic in member.assignment.topic_partitions
                for number in topic.partitions
            ),
        )
        for member in description.members
    ]
    return Group(
        name, SHARE, description.group_state.lower(), coordinator, description.assignor_name, members
    )


def start_offsets(admin: ProtocolAdmin, name: str) -> dict[Partition, ShareOffset]:
    """Return a group's progress in each of its partitions that the user may describe."""
    results = admin.call(partial(read_share_offsets, group=name))
    unknown = ShareOffset(start=None, lag=None)
    return {key: unknown if isinstance(result, RequestError) else result for key, result in results.items()}


def dropped_records(
    admin: ProtocolAdmin, name: str, partitions: Collection[Partition]
) -> dict[Partition, int]:
    """Return how many records a group has dropped in each partition since the partition's leader started.

    Kafka's protocol has no request for these counts, so a Strandline leader reports each as a config of the group, such
    as "strandline.dropped.orders-0". A partition is omitted if its count cannot be read: if the broker is not
    Strandline, a leader is unavailable, or the user lacks the permission DescribeConfigs on the group.
    """
    counts: dict[Partition, int] = {}
    with contextlib.suppress(click.ClickException):
        for leader, keys in admin.by_leader(partitions).items():
            partitions_by_config = {
                f"{DROPPED_PREFIX}{topic}-{number}": (topic, number) for topic, number in keys
            }
            reported = admin.read_configs(
                leader, Resource.GROUP, [name], list(partitions_by_config), _DROPPED_TIMEOUT_S
            )
            for config, value in reported.get(name, {}).items():
                if config in partitions_by_config and value is not None:
                    counts[partitions_by_config[config]] = int(value)
    return counts


def exhausted_records(
    admin: ProtocolAdmin, name: str, partitions: Collection[Partition]
) -> dict[Partition, int]:
    """Return how many dropped records wait for a requeue. A partition is omitted if its count cannot be read."""
    keys = {exhausted_key(*partition): partition for partition in partitions}
    counts: dict[Partition, int] = {}
    with contextlib.suppress(click.ClickException):
        for first in range(0, len(keys), MAX_EXHAUSTED_KEYS):
            chunk = list(keys)[first : first + MAX_EXHAUSTED_KEYS]
            texts = admin.call_once(partial(read_group_values, group=name, keys=chunk))
            for key, text in texts.items():
                if text is not None:
                    counts[keys[key]] = exhausted.count_records(exhausted.from_text(text))
    return counts


def alter_offsets(admin: ProtocolAdmin, name: str, offsets: Offsets) -> None:
    """Set a group's start offsets, and discard its delivery state in these partitions.

    If the group does not exist, the coordinator creates it.
    """
    admin.call(partial(alter_share_offsets, group=name, offsets=offsets))


def delete_offsets(admin: ProtocolAdmin, name: str, topic: str) -> None:
    """Delete a group's start offsets and delivery state in a topic."""
    admin.call(partial(delete_share_offsets, group=name, topic=topic))
