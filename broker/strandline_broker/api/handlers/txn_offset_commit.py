"""TxnOffsetCommit (key 28), versions 0-5.

Differences from Kafka: those of OffsetCommit for older member epochs (KIP-1251) and mirrored topics. The transaction's
marker leaves `__consumer_offsets` as early as five minutes after its offsets, not after `delete.retention.ms`.

Version notes: v2 leader epochs, v3 flexible, member id and generation (KIP-447), v4 TRANSACTION_ABORTABLE, v5 adds the
group's partition to the transaction implicitly (KIP-890).

A transactional producer sends this request to the group coordinator, so that the offsets it has consumed are committed
together with the records it has produced. The handler takes three steps:

1. It rejects the partitions that do not exist or that the client may not read.
2. It *verifies* with the transaction coordinator that the group's partition of `__consumer_offsets` belongs to the
   transaction. Otherwise no marker would ever commit or abort the offsets, and the transaction would hang.
3. It lets the group coordinator write the offsets, and merges the partitions of step 1 into the response.
"""

from collections.abc import Mapping
from typing import Any

from strandline_broker.api import groups
from strandline_broker.api.authorization import READ_GROUP, WRITE_TRANSACTIONAL_ID
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.transactions import retry_while_concurrent
from strandline_broker.coordinator.tickets import AwaitedTicket
from strandline_broker.group import requests
from strandline_broker.group.requests import CommitRequest, PartitionCommit, TopicCommit
from strandline_broker.log.producers import IS_OPEN, Verification
from strandline_broker.machine import ProducerEpoch
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.TXN_OFFSET_COMMIT

_FIRST_WITH_ABORTABLE = 4
_FIRST_WITH_IMPLICIT_ADD = 5
# A client would attribute these errors of the transaction coordinator to the group coordinator, to which it sent the
# request. They are reported as COORDINATOR_LOAD_IN_PROGRESS, after which the client simply retries.
_TXN_COORDINATOR_ERRORS = (
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.UNKNOWN_SERVER_ERROR,
)


async def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Write group offsets that take effect when the transaction commits."""
    body = request.body
    try:
        broker.access.check(request.connection, WRITE_TRANSACTIONAL_ID, body.transactional_id)
        broker.access.check(request.connection, READ_GROUP, body.group_id)
        if not body.group_id:
            raise KafkaError(ErrorCode.INVALID_GROUP_ID)
    except KafkaError as error:
        return _reject_all(request, error.code)
    topics, rejected = _split_topics(broker, request)
    response: Mapping[str, Any] = {"topics": []}
    if topics:
        commit = CommitRequest(
            group_id=body.group_id,
            topics=topics,
            member_id=getattr(body, "member_id", ""),
            generation_id=getattr(body, "generation_id_or_member_epoch", -1),
            group_instance_id=getattr(body, "group_instance_id", None),
            retention_time_ms=-1,
            api_version=request.version,
        )
        response = await _commit(broker, request, commit)
    merge = groups.merge_topics(rejected)
    merged = response if merge is None else merge(response)
    # Unlike OffsetCommit, no version names topics by id.
    return {
        "topics": [{"name": topic["name"], "partitions": topic["partitions"]} for topic in merged["topics"]]
    }


async def _commit(broker: BrokerApi, request: Request, commit: CommitRequest) -> Mapping[str, Any]:
    """Verify the transaction, and then write the offsets through the group coordinator."""
    producer = ProducerEpoch(request.body.producer_id, request.body.producer_epoch)
    ticket = AwaitedTicket(lambda code: requests.commit_error(commit, code))
    try:
        verification = await _verify(broker, request, producer)
    except KafkaError as error:
        return requests.commit_error(commit, error.code)
    broker.groups.run(
        commit.group_id,
        ticket,
        lambda shard, now_ms: shard.commit_transactional_offsets(ticket, commit, producer, now_ms),
        lambda limits, shard: limits.reserve_offsets(shard, commit),
        verification,
    )
    return await ticket


async def _verify(broker: BrokerApi, request: Request, producer: ProducerEpoch) -> Verification:
    """Verify that the group's partition is in the transaction, adding it from v5 on. Raises KafkaError.

    The caller passes the result along with the write, as proof of the check. `IS_OPEN` means that the transaction has
    already written to this partition, so the transaction coordinator did not have to be asked.
    """
    group_id, version = request.body.group_id, request.version
    adds_partition = version >= _FIRST_WITH_IMPLICIT_ADD
    partition = TxnPartition(CONSUMER_OFFSETS, broker.groups.partition_of(group_id))
    verification = IS_OPEN

    async def verify() -> Mapping[TxnPartition, ErrorCode]:
        nonlocal verification
        verification = broker.groups.verify(group_id, producer, bumps_epoch=adds_partition)
        if verification is IS_OPEN:
            return {partition: ErrorCode.NONE}
        return await broker.gate.admit(
            request.body.transactional_id, *producer, (partition,), add=adds_partition
        )

    # The producer's previous transaction may still be completing, in which case the check is repeated.
    codes = await retry_while_concurrent(verify)
    code = codes[partition]
    if code in _TXN_COORDINATOR_ERRORS:
        code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    if code is ErrorCode.TRANSACTION_ABORTABLE and version < _FIRST_WITH_ABORTABLE:
        code = ErrorCode.INVALID_TXN_STATE
    if code is ErrorCode.PRODUCER_FENCED:
        code = ErrorCode.INVALID_PRODUCER_EPOCH
    if code is not ErrorCode.NONE:
        raise KafkaError(code)
    return verification


def _reject_all(request: Request, code: ErrorCode) -> Mapping[str, Any]:
    """Return `code` for every requested partition, whether or not it exists."""
    return {
        "topics": [
            {
                "name": topic.name,
                "partitions": [groups.error_row(part.partition_index, code) for part in topic.partitions],
            }
            for topic in request.body.topics
        ]
    }


def _split_topics(broker: BrokerApi, request: Request) -> tuple[tuple[TopicCommit, ...], list[groups.Row]]:
    """Return the topics to commit, and the error entries of unknown or unauthorized partitions."""
    accepted: list[TopicCommit] = []
    rejected: list[groups.Row] = []
    for topic in request.body.topics:
        topic_view = broker.view.topic_by_name(topic.name)
        denial = groups.commit_denial(broker, request, topic.name)
        commits: list[PartitionCommit] = []
        error_rows: list[groups.Row] = []
        for part in topic.partitions:
            index = part.partition_index
            if denial is not None:
                error_rows.append(groups.error_row(index, denial.code))
            elif topic_view is None or topic_view.partition(index) is None:
                error_rows.append(groups.error_row(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
            else:
                epoch = getattr(part, "committed_leader_epoch", -1)
                commits.append(PartitionCommit(index, part.committed_offset, epoch, part.committed_metadata))
        topic_id = topic_view.topic_id if topic_view is not None else groups.ZERO_UUID
        if error_rows:
            rejected.append({"name": topic.name, "topic_id": topic_id, "partitions": error_rows})
        if commits:
            accepted.append(TopicCommit(topic.name, tuple(commits), topic_id))
    return tuple(accepted), rejected
