"""Turns administrative requests into lines of the audit log, which state what was changed, how, and with what result.

The handlers do not write these lines themselves. `api.dispatch` calls `is_audited` before it passes a request to its
handler, and `record_changes` once the response is known.

Every API has its own layout, so each has a *describer*, a function in `DESCRIBERS`. A describer reads what the client
wanted from the request body, reads the result from the response, and yields a `Change` for each line. A CreateTopics
request for two topics, for example, yields two changes, each with its topic's settings and error code.

A request can also end without a response, for example because its handler failed. The describer then receives an empty
response, and yields changes whose code is None. The log shows their result as unknown.

The describers copy fields by name, so a secret reaches the log only if a describer names it. Error messages are never
copied, because they can quote a rejected value.
"""

import logging
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.api.groups import id_of, name_of
from strandline_broker.audit import Actor, Change
from strandline_cluster.access.acl import CLUSTER_NAME, Operation, PatternType, Permission, ResourceType
from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
from strandline_cluster.settings.group_config import GROUP_CONFIGS
from strandline_cluster.settings.topic_config import TABLE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi, Request
    from strandline_cluster.views.cache import ClusterCache

logger = logging.getLogger(__name__)

type Body = Mapping[str, Any]
type _Changes = Iterator[Change]

PARTITIONS_PER_LINE: Final = 100
"""A change of more partitions is split into several lines, because the size of a line is limited."""
COMMIT_SERIES_GAP_S: Final = 60.0
"""The time without a commit after which a series of commits ends (see `CommitSeries`)."""
MAX_COMMIT_SERIES: Final = 50_000
"""The most series that are remembered. The series that has been idle for longest is forgotten first."""
REDACTED: Final = "[redacted]"


def _public_config_names() -> frozenset[str]:
    names = {"leader.replication.throttled.rate", "follower.replication.throttled.rate"}
    for topic_setting in TABLE:
        if not topic_setting.sensitive:
            names.add(topic_setting.name)
            names.update(topic_setting.broker_synonyms)
    for name, setting in {**CLUSTER_SETTINGS, **GROUP_CONFIGS}.items():
        if not setting.sensitive:
            names.add(name)
    return frozenset(names)


def _acl_names(members: Iterable[ResourceType | PatternType | Operation | Permission]) -> dict[int, str]:
    """Return the names of an ACL enum by wire value. In a filter, the value 1 matches any member."""
    return {1: "Any", **{member.value: member.text for member in members}}


_PUBLIC_CONFIGS: Final = _public_config_names()
"""The settings whose values are logged. Others are redacted, because an unknown name may be one of Kafka's passwords."""
_DENIALS: Final = frozenset(code for code in ErrorCode if code.name.endswith("_AUTHORIZATION_FAILED"))
_COMMITS: Final = (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT)
# The names that the log shows for the numbers in requests.
_CONFIG_RESOURCES: Final = {2: "Topic", 4: "Broker", 8: "BrokerLogger", 16: "ClientMetrics", 32: "Group"}
_CONFIG_OPERATIONS: Final = {0: "set", 1: "delete", 2: "append", 3: "subtract"}
_MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
_ACL_RESOURCES: Final = _acl_names(ResourceType)
_ACL_PATTERNS: Final = _acl_names(PatternType)
_ACL_OPERATIONS: Final = _acl_names(Operation)
_ACL_PERMISSIONS: Final = _acl_names(Permission)
_ACL_FIELDS: Final = ("resource_type", "resource_name", "pattern_type", "principal", "host")


def is_audited(request: Request) -> bool:
    """Return whether a request asks for an administrative change.

    Most APIs in `DESCRIBERS` always do, unless the client only wants its request validated. Five of them also carry the
    routine work of applications and brokers, which would flood the log. OffsetCommit, for example, serves both a
    consumer's progress and an administrator's reset of offsets. For these APIs, the request's content decides.
    """
    key, body = request.api_key, request.body
    if key not in DESCRIBERS:
        return False
    match key:
        case ApiKey.OFFSET_COMMIT:
            # A member of the group sends its member id and its generation, and a tool sends neither. Both are tested,
            # because an empty group accepts any member id if the generation is negative.
            return not body.member_id or body.generation_id_or_member_epoch < 0
        case ApiKey.TXN_OFFSET_COMMIT:
            # The same rule applies. Versions before 3 have neither field, so all their commits count.
            return not getattr(body, "member_id", "") or body.generation_id_or_member_epoch < 0
        case ApiKey.LEAVE_GROUP:
            members = getattr(body, "members", ())
            # A consumer removes only itself, so a request for several members comes from an administrator.
            return len(members) > 1 or any(_is_removed_by_admin(member) for member in members)
        case ApiKey.INIT_PRODUCER_ID:
            # A transactional id without a producer id fences the previous producer.
            return body.transactional_id is not None and getattr(body, "producer_id", -1) < 0
        case ApiKey.WRITE_TXN_MARKERS:
            # Coordinators write markers through the inter-broker listener. Any other sender ends a transaction by hand.
            return not request.connection.listener.internal
        case _:
            return not getattr(body, "validate_only", False)


def _is_removed_by_admin(member: Any) -> bool:
    if not member.member_id:
        return True  # administrators remove static members by instance id
    reason = getattr(member, "reason", None) or ""
    return "by an admin" in reason  # the wording of Kafka's admin client


class _LastCommit(NamedTuple):
    offset: int
    committed_at: float


class CommitSeries:
    """Keeps the routine commits of consumers that assign their own partitions out of the audit log.

    Such a consumer is not a member of its group, so each of its commits looks like a tool's reset of offsets. The
    difference is that a consumer commits again and again, with offsets that do not decrease.

    A *series* consists of one connection's commits for one group and partition. It ends when the offset decreases, or
    after `COMMIT_SERIES_GAP_S` without a commit. Only the commit that starts a series is logged. Forgetting a series is
    therefore safe, and only causes one additional line.
    """

    def __init__(self) -> None:
        # The last commit of each series, oldest first. The key is a pair of a hash and the partition index. The hash
        # stands for the client, the group and the topic, whose names could take much memory.
        self._last: OrderedDict[tuple[int, int], _LastCommit] = OrderedDict()

    def extend(self, actor: Actor, commit: Change, now: float) -> bool:
        """Add a successful commit. Return whether it continues a series for each of its partitions."""
        details: Body = commit.details or {}
        source = hash((actor, commit.resource_name, details["topic"]))
        continues = True
        for index, offset in details["offsets"].items():
            last = self._last.pop((source, index), None)
            if last is None or offset < last.offset or now - last.committed_at > COMMIT_SERIES_GAP_S:
                continues = False
            self._last[source, index] = _LastCommit(offset, now)
        while len(self._last) > MAX_COMMIT_SERIES:
            self._last.popitem(last=False)
        return continues


def record_changes(broker: BrokerApi, commits: CommitSeries, request: Request, response: Body) -> None:
    """Write the audit lines of a request for which `is_audited` is true. `response` is empty if there is none."""
    actor = request.connection.actor._replace(client_id=request.client_id)
    operation = request.api_key.display_name
    try:
        for change in DESCRIBERS[request.api_key](request.body, response, broker.view):
            if request.api_key in _COMMITS and change.code == ErrorCode.NONE:
                continues_series = commits.extend(actor, change, broker.clock.monotonic())
                if continues_series:
                    continue  # a consumer's normal progress
            if change.code not in _DENIALS:  # `Access` has recorded the denial
                broker.audit.record_change(actor, operation, change)
    except Exception:
        # The change has happened, so the client must get its response, and the log must name the client.
        logger.exception("cannot describe a %s request for the audit log", operation)
        broker.audit.record_change(actor, operation, Change("Cluster", CLUSTER_NAME, None))


class _ErrorCodes:
    """Looks up the result that a response reports for each resource.

    `rows` pairs each entry of the response with a key that the describer chooses, such as a topic's name or a position in
    the request. An error of the whole response applies to every key. A key without an entry has the code None, which means
    that the result is unknown.
    """

    def __init__(self, response: Body, rows: Iterable[tuple[object, Body]]) -> None:
        self._error: int | None = response.get("error_code")
        self._codes: dict[object, int] = {}
        for key, row in rows:
            # If a request names a resource twice, a failure must not hide a success.
            if self._codes.get(key) != ErrorCode.NONE:
                self._codes[key] = row.get("error_code", ErrorCode.NONE)

    def __getitem__(self, key: object) -> int | None:
        return self._error or self._codes.get(key)


def _codes_by_name(response: Body, array: str, name_field: str) -> _ErrorCodes:
    """Return the codes of the rows in `response[array]`, by the value of their `name_field`."""
    rows = [(row[name_field], row) for row in response.get(array, ())]
    return _ErrorCodes(response, rows)


def _partition_codes(response: Body, array: str, topic_field: str) -> _ErrorCodes:
    """Return the codes of the topics in `response[array]`, by the topic's `topic_field` and the partition index."""
    rows = []
    for topic in response.get(array, ()):
        for row in topic["partitions"]:
            key = (topic[topic_field], row["partition_index"])
            rows.append((key, row))
    return _ErrorCodes(response, rows)


class _PartitionChange(NamedTuple):
    partition: int
    code: int | None
    value: Any = None
    """The partition's new offset or replicas, if the request sets any."""


def _lines_by_result(template: Change, field: str, changes: Iterable[_PartitionChange]) -> _Changes:
    """Combine the changes of many partitions into few lines, each of which has a single error code.

    Each line is `template` with that code and one more detail, which is named `field`. The field "partitions" lists only
    the indexes, as in `[0, 1]`. Any other field, such as "offsets", maps each index to its new value, as in `{0: 17, 1:
    42}`.
    """
    changes_by_code: defaultdict[int | None, list[_PartitionChange]] = defaultdict(list)
    for change in changes:
        changes_by_code[change.code].append(change)
    for code, group in changes_by_code.items():
        for start in range(0, len(group), PARTITIONS_PER_LINE):
            values = {change.partition: change.value for change in group[start : start + PARTITIONS_PER_LINE]}
            details: dict[str, Any] = dict(template.details or {})
            details[field] = list(values) if field == "partitions" else values
            yield template._replace(code=code, details=details)


def _loggable_value(config: Any) -> str | None:
    if config.value is None or config.name in _PUBLIC_CONFIGS:
        value: str | None = config.value
        return value
    return REDACTED


# -- topics and partitions -----------------------------------------------------------------------------------------------


def _create_topics(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "topics", "name")
    for topic in body.topics:
        details = {
            "partition_count": len(topic.assignments) or topic.num_partitions,
            "replication_factor": topic.replication_factor,
            "configs": {config.name: _loggable_value(config) for config in topic.configs},
        }
        yield Change("Topic", topic.name, codes[topic.name], details)


def _delete_topics(body: Any, response: Body, _: ClusterCache) -> _Changes:
    # The response has the name of a topic that the request gave by id.
    if response:
        topics = [(row["name"], row["topic_id"], row["error_code"]) for row in response["responses"]]
    elif hasattr(body, "topics"):
        topics = [(topic.name, topic.topic_id, None) for topic in body.topics]
    else:
        topics = [(name, None, None) for name in body.topic_names]
    for name, topic_id, code in topics:
        yield Change("Topic", name, code, {"topic_id": str(topic_id)} if topic_id else None)


def _create_partitions(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "results", "name")
    for topic in body.topics:
        yield Change("Topic", topic.name, codes[topic.name], {"partition_count": topic.count})


def _delete_records(body: Any, response: Body, _: ClusterCache) -> _Changes:
    # Each entry of a repeated partition takes effect and has its own result, so results are matched by position.
    for topic_position, topic in enumerate(body.topics):
        results = response["topics"][topic_position]["partitions"] if response else ()
        codes = _ErrorCodes(response, enumerate(results))
        rows = [
            _PartitionChange(entry.partition_index, codes[position], entry.offset)
            for position, entry in enumerate(topic.partitions)
        ]
        # A line shows only the last of a partition's offsets, and the highest one decides what is deleted. Sort so that it
        # comes last. The offset -1 stands for the high watermark, so it counts as the highest.
        rows.sort(key=lambda row: (row.partition, row.value == -1, row.value))
        yield from _lines_by_result(Change("Topic", topic.name, None), "offsets", rows)


def _reassign(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _partition_codes(response, "responses", "name")
    for topic in body.topics:
        rows = []
        for entry in topic.partitions:
            index = entry.partition_index
            rows.append(_PartitionChange(index, codes[topic.name, index], entry.replicas))
        yield from _lines_by_result(Change("Topic", topic.name, None), "replicas", rows)


def _alter_log_dirs(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _partition_codes(response, "results", "topic_name")
    for directory in body.dirs:
        for topic in directory.topics:
            rows = (_PartitionChange(index, codes[topic.name, index]) for index in topic.partitions)
            template = Change("Topic", topic.name, None, {"path": directory.path})
            yield from _lines_by_result(template, "partitions", rows)


def _elect_leaders(body: Any, response: Body, _: ClusterCache) -> _Changes:
    details = {"election": "unclean" if getattr(body, "election_type", 0) else "preferred"}
    topics = response.get("replica_election_results")
    if not topics:
        # Without results for partitions, only a request that failed as a whole or has no response gets a line.
        if not response or response.get("error_code"):
            yield Change("Cluster", CLUSTER_NAME, response.get("error_code"), details)
        return
    for topic in topics:
        rows = (_PartitionChange(row["partition_id"], row["error_code"]) for row in topic["partition_result"])
        yield from _lines_by_result(Change("Topic", topic["topic"], None, details), "partitions", rows)


# -- configs and features ------------------------------------------------------------------------------------------------


def _alter_configs(body: Any, response: Body, _: ClusterCache) -> _Changes:
    rows = []
    for row in response.get("responses", ()):
        key = (row["resource_type"], row["resource_name"])
        rows.append((key, row))
    codes = _ErrorCodes(response, rows)
    for resource in body.resources:
        details: defaultdict[str, dict[str, str | None]] = defaultdict(dict)
        for config in resource.configs:
            operation = _CONFIG_OPERATIONS.get(getattr(config, "config_operation", 0), "invalid")
            details[operation][config.name] = _loggable_value(config)
        kind, name = resource.resource_type, resource.resource_name
        yield Change(_CONFIG_RESOURCES.get(kind, "Unknown"), name, codes[kind, name], details)


def _update_features(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "results", "feature")
    for update in body.feature_updates:
        yield Change("Feature", update.feature, codes[update.feature], {"level": update.max_version_level})


# -- ACLs, quotas and credentials ----------------------------------------------------------------------------------------


def _acl_change(code: int | None, fields: Iterable[Any], operation: int, permission: int) -> Change:
    """Describe an ACL or a filter, whose `fields` are in the order of `_ACL_FIELDS`."""
    kind, name, pattern, principal, host = fields
    acl = {
        "pattern": _ACL_PATTERNS.get(pattern, pattern),
        "principal": principal,
        "host": host,
        "operation": _ACL_OPERATIONS.get(operation, operation),
        "permission": _ACL_PERMISSIONS.get(permission, permission),
    }
    return Change(_ACL_RESOURCES.get(kind, "Unknown"), name, code, acl)


def _create_acls(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _ErrorCodes(response, enumerate(response.get("results", ())))
    for position, acl in enumerate(body.creations):
        fields = acl.resource_type, acl.resource_name, acl.resource_pattern_type, acl.principal, acl.host
        yield _acl_change(codes[position], fields, acl.operation, acl.permission_type)


def _delete_acls(body: Any, response: Body, _: ClusterCache) -> _Changes:
    """Yield each ACL that matched, and each filter that failed."""
    results = response.get("filter_results", ())
    codes = _ErrorCodes(response, enumerate(results))
    for position, acl_filter in enumerate(body.filters):
        if codes[position] != ErrorCode.NONE:
            fields = [getattr(acl_filter, f"{field}_filter") for field in _ACL_FIELDS]
            yield _acl_change(codes[position], fields, acl_filter.operation, acl_filter.permission_type)
    for result in results:
        for row in result.get("matching_acls", ()):
            fields = [row[field] for field in _ACL_FIELDS]
            yield _acl_change(row["error_code"], fields, row["operation"], row["permission_type"])


def _alter_quotas(body: Any, response: Body, _: ClusterCache) -> _Changes:
    rows = []
    for row in response.get("entries", ()):
        entity = frozenset((part["entity_type"], part["entity_name"]) for part in row["entity"])
        rows.append((entity, row))
    codes = _ErrorCodes(response, rows)
    for entry in body.entries:
        parts = [(part.entity_type, part.entity_name) for part in entry.entity]
        entity_name = ",".join(_entity_part_text(kind, name) for kind, name in parts)
        # The values are strings, because JSON has no NaN or infinity.
        quotas = {change.key: None if change.remove else str(change.value) for change in entry.ops}
        yield Change("Quota", entity_name, codes[frozenset(parts)], {"quotas": quotas})


def _entity_part_text(kind: str, name: str | None) -> str:
    return f"{kind}=<default>" if name is None else f"{kind}={name}"


def _alter_credentials(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "results", "user")
    for action, entries in (("delete", body.deletions), ("set", body.upsertions)):
        for entry in entries:
            yield Change("User", entry.name, codes[entry.name], {action: _MECHANISMS.get(entry.mechanism)})


# -- groups and transactions ---------------------------------------------------------------------------------------------


def _delete_groups(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "results", "group_id")
    for group_id in body.groups_names:
        yield Change("Group", group_id, codes[group_id])


def _remove_members(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _ErrorCodes(response, enumerate(response.get("members", ())))
    for position, member in enumerate(body.members):
        details = {"member_id": member.member_id, "group_instance_id": member.group_instance_id}
        yield Change("Group", body.group_id, codes[position], details)


def _commit_offsets(body: Any, response: Body, view: ClusterCache) -> _Changes:
    """Describe committed offsets. Newer versions of OffsetCommit identify a topic by its id instead of its name."""
    by_id = any(hasattr(topic, "topic_id") for topic in body.topics)
    codes = _partition_codes(response, "topics", "topic_id" if by_id else "name")
    for topic in body.topics:
        key = id_of(topic) if by_id else topic.name
        rows = []
        for entry in topic.partitions:
            index = entry.partition_index
            rows.append(_PartitionChange(index, codes[key, index], entry.committed_offset))
        template = Change("Group", body.group_id, None, {"topic": name_of(view, topic) or str(key)})
        yield from _lines_by_result(template, "offsets", rows)


def _commit_in_transaction(body: Any, response: Body, view: ClusterCache) -> _Changes:
    for change in _commit_offsets(body, response, view):
        yield change._replace(details={**(change.details or {}), "transactional_id": body.transactional_id})


def _delete_offsets(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _partition_codes(response, "topics", "name")
    for topic in body.topics:
        rows = []
        for entry in topic.partitions:
            index = entry.partition_index
            rows.append(_PartitionChange(index, codes[topic.name, index]))
        template = Change("Group", body.group_id, None, {"topic": topic.name})
        yield from _lines_by_result(template, "partitions", rows)


def _alter_share_offsets(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _partition_codes(response, "responses", "topic_name")
    for topic in body.topics:
        name = topic.topic_name
        rows = []
        for entry in topic.partitions:
            index = entry.partition_index
            rows.append(_PartitionChange(index, codes[name, index], entry.start_offset))
        yield from _lines_by_result(Change("Group", body.group_id, None, {"topic": name}), "offsets", rows)


def _delete_share_offsets(body: Any, response: Body, _: ClusterCache) -> _Changes:
    codes = _codes_by_name(response, "responses", "topic_name")
    for topic in body.topics:
        yield Change("Group", body.group_id, codes[topic.topic_name], {"topic": topic.topic_name})


def _fence_producers(body: Any, response: Body, _: ClusterCache) -> _Changes:
    yield Change("TransactionalId", body.transactional_id, response.get("error_code"))


def _write_markers(body: Any, response: Body, _: ClusterCache) -> _Changes:
    for position, marker in enumerate(body.markers):
        marker_result = response["markers"][position] if response else {}
        codes = _partition_codes(marker_result, "topics", "name")
        details = {
            "producer_id": marker.producer_id,
            "marker": "commit" if marker.transaction_result else "abort",
        }
        for topic in marker.topics:
            rows = (_PartitionChange(index, codes[topic.name, index]) for index in topic.partition_indexes)
            yield from _lines_by_result(Change("Topic", topic.name, None, details), "partitions", rows)


DESCRIBERS: Final[Mapping[ApiKey, Callable[[Any, Body, ClusterCache], _Changes]]] = {
    ApiKey.CREATE_TOPICS: _create_topics,
    ApiKey.DELETE_TOPICS: _delete_topics,
    ApiKey.CREATE_PARTITIONS: _create_partitions,
    ApiKey.DELETE_RECORDS: _delete_records,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: _reassign,
    ApiKey.ALTER_REPLICA_LOG_DIRS: _alter_log_dirs,
    ApiKey.ELECT_LEADERS: _elect_leaders,
    ApiKey.ALTER_CONFIGS: _alter_configs,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _alter_configs,
    ApiKey.UPDATE_FEATURES: _update_features,
    ApiKey.CREATE_ACLS: _create_acls,
    ApiKey.DELETE_ACLS: _delete_acls,
    ApiKey.ALTER_CLIENT_QUOTAS: _alter_quotas,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: _alter_credentials,
    ApiKey.DELETE_GROUPS: _delete_groups,
    ApiKey.LEAVE_GROUP: _remove_members,
    ApiKey.OFFSET_COMMIT: _commit_offsets,
    ApiKey.TXN_OFFSET_COMMIT: _commit_in_transaction,
    ApiKey.OFFSET_DELETE: _delete_offsets,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: _alter_share_offsets,
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: _delete_share_offsets,
    ApiKey.INIT_PRODUCER_ID: _fence_producers,
    ApiKey.WRITE_TXN_MARKERS: _write_markers,
}
"""The describer of each API that makes administrative changes.

Metadata can also create topics, but is not listed, because its handler records those creations itself.
"""
