"""Drives the share group of a `consumers.Coordinator`, with share coordinators that always succeed."""

from functools import partial

from tests.harness.group.consumers import CLIENT, GROUP, Consumer, TransactionalCommit

from strandline_broker.group import requests
from strandline_broker.group.share import lifecycle


def heartbeat_of(member_id, epoch=0, topics=None, **fields):
    names = None if topics is None else frozenset(topics)
    return requests.ShareHeartbeatRequest(GROUP, member_id, epoch, topic_names=names, **CLIENT, **fields)


def assigned(response):
    """Return the assignment in a heartbeat's response as a set of (topic id, partition)."""
    topics = response["assignment"]["topic_partitions"]
    return {(topic["topic_id"], index) for topic in topics for index in topic["partitions"]}


def run_step(coordinator, step):
    ticket = coordinator.ask(str(len(coordinator.asked)))
    coordinator.carry_out(coordinator.shard.run_step(ticket, step, coordinator.now_ms))
    return coordinator.answers.get(ticket)


def change_state(coordinator, begin, *arguments):
    """Run a whole change of share state, unless the group rejects it."""
    if change := run_step(coordinator, partial(begin, GROUP, *arguments)).get("result"):
        run_step(coordinator, partial(lifecycle.finish, change, change.partitions))


def initialize(coordinator):
    if coordinator.shard.is_share_group(GROUP) and lifecycle.has_pending(coordinator.group):
        change_state(coordinator, lifecycle.resume_deletions)
        change_state(coordinator, lifecycle.resume_initializations)


def change_topics(coordinator, rng):
    """Create, grow or delete one of the topics a, b and c."""
    name = rng.choice("abc")
    topic = coordinator.cluster.by_name.get(name)
    if topic is None:
        coordinator.create_topic(name, rng.randint(1, 4))
    elif rng.random() < 0.6:
        coordinator.cluster.put_topic(name, topic.topic_id, topic.partition_count + 1)
    else:
        coordinator.cluster.remove_topic(name)


def other_requests(coordinator):
    """Return one request of each API of the other group types, by the API's name."""
    commit = requests.CommitRequest(GROUP, (requests.TopicCommit("a", (requests.PartitionCommit(0, 1),)),))
    return {
        "ConsumerGroupHeartbeat": coordinator.heartbeat_of(Consumer("x")),
        "JoinGroup": coordinator.join_of(Consumer("m0")),
        "SyncGroup": requests.SyncRequest(GROUP, "m0", 1),
        "Heartbeat": requests.HeartbeatRequest(GROUP, "m0", 1),
        "LeaveGroup": requests.LeaveRequest(GROUP, (requests.LeavingMember("m0"),)),
        "OffsetCommit": commit,
        "TxnOffsetCommit": TransactionalCommit(commit),
        "OffsetFetch": requests.FetchOffsetsRequest(GROUP, (requests.TopicPartitions("a", (0,)),)),
        "OffsetDelete": requests.DeleteOffsetsRequest(GROUP, (requests.TopicPartitions("a", (0,)),)),
    }
