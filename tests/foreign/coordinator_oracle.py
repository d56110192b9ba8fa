"""A shard that passes every input to Kafka's own coordinator too, and compares what the two do."""

import base64
import dataclasses
import difflib
import itertools
import json
import pprint
import random
from collections import Counter
from uuid import UUID

from tests.harness.group.consumers import GROUP, Coordinator, TransactionalCommit

from strandline_broker.group import requests
from strandline_broker.group.consumer import embedded, membership, patterns
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

_EPOCH_KEY = "0003"
_PATTERN_KEY = "0010"
_FAILED_DOWNGRADE = ("NullPointerException", "Assignment.partitions()", "fromConsumerGroup")
_KAFKA_TIMER_NAMES = {membership.JOIN: "join", membership.SYNC: "sync"}
_STALE = (ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.ILLEGAL_GENERATION)
# Either coordinator may choose any classic member as the leader. Topic ids in commit responses are only echoed.
_IGNORED_FIELDS = {"error_message", "leader", "skip_assignment", "authorized_operations", "throttle_time"}
_NOT_ON_THE_WIRE = {
    *(
        "api_version",
        "client_id",
        "client_host",
        "may_describe",
        "topic_names",
        "pattern",
        "assignor",
        "owned",
    ),
    *("rebalance_timeout_ms", "session_timeout_ms", "retention_time_ms"),
}


class KnownDifferenceError(Exception):
    """The coordinators differ on purpose or because of a bug in Kafka, so the rest of the sequence cannot be compared."""


class GivenUuids(random.Random):
    """Makes the shard generate the member id that the oracle is told to generate."""

    uuid = UUID(int=0, version=4)

    def advance(self):
        self.uuid = UUID(int=self.uuid.int + 1, version=4)
        if b"-" in base64.urlsafe_b64encode(self.uuid.bytes):  # Kafka would draw again
            self.advance()

    def getrandbits(self, _):
        return self.uuid.int


class ComparedCoordinator(Coordinator):
    def __init__(self, oracle, config, counts, **topics):
        self.counts = counts
        self.history = []
        self._oracle = oracle
        self._uuids = GivenUuids()
        self._kafka_log = []
        self._kafka_responses = {}
        self._sent = {}
        self._sent_version = -1
        # The members that did not own exactly their target at the last downgrade, until a leader assigns the partitions.
        # A static member is listed by its instance id, because its assignment survives a restart.
        self._off_target = set()
        # The (key in Kafka, deadline) of the timers that a downgrade has cancelled only in Strandline.
        self._leftover_timers = set()
        # The topics from which the consumer group's stored metadata hash was computed.
        self._hashed_topics = set()
        super().__init__(config, **topics)
        self.reload()

    def _call(self, **command):
        if self._sent_version != self.cluster.version:
            self._sent_version = self.cluster.version
            topics = [
                (one.name, one.topic_id.hex(), one.partition_count) for one in self.cluster.by_name.values()
            ]
            self.history.append(topics)
            self._call(do="topics", topics=topics, version=self.cluster.pattern_version)
        self._oracle.stdin.write(json.dumps({"uuid": self._uuids.uuid.hex, **command}) + "\n")
        self._oracle.stdin.flush()
        result = json.loads(self._oracle.stdout.readline())
        if all(part in (result["failure"] or "") for part in _FAILED_DOWNGRADE):
            raise KnownDifferenceError("Kafka cannot downgrade a group if a member never had a target")
        assert not result["failure"], result["failure"]
        self._kafka_responses |= result["responses"]
        self._kafka_log += [
            (self.now_ms, bytes.fromhex(key), value and bytes.fromhex(value))
            for key, value in result["records"]
        ]
        return result

    def reload(self, rng=None):
        """Fail over. Kafka loads our log, and we load Kafka's, partly compacted."""
        self.history.append("reload")
        self.log, self._kafka_log = self._kafka_log, self.log
        whole = self.log
        self.log = self.compacted(whole, rng) if rng else whole
        super().reload()
        self.log = whole
        if getattr(self.group, "must_rebalance_on_load", False):
            raise KnownDifferenceError("the rebalance of a downgrade survives a failover")
        if getattr(self.group, "group_type", None) == "classic" and self._has_off_target_member(self.group):
            raise KnownDifferenceError("a downgrade stores what the members own instead of their targets")
        self.shard._rng = self._uuids
        self._sent.clear()
        self._leftover_timers.clear()
        settings = {
            "group.initial.rebalance.delay.ms": 0,
            "group.consumer.max.size": self.config.consumer_max_size,
            "group.share.max.size": self.config.share_max_size,
            "group.consumer.migration.policy": self.config.consumer_migration_policy,
        }
        log = [(key.hex(), value and value.hex()) for _, key, value in self._kafka_log]
        self._call(do="load", now=self.now_ms, settings=settings, log=log)
        self.counts["failovers"] += bool(log)

    def run_until(self, now_ms):
        if now_ms > self.now_ms + 1:
            self.history.append(f"wait until {now_ms}")
        super().run_until(now_ms)
        expired = self._call(do="wait", now=now_ms)["expired"]
        if not self._leftover_timers.isdisjoint(map(tuple, expired)):
            raise KnownDifferenceError("Kafka removes a member for a deadline from before a downgrade")

    def _track_downgrade(self, previous_group, previous_timers):
        """Remember what a downgrade leaves different in Kafka. The arguments are from before the last input."""
        group = self.group
        if getattr(group, "group_type", None) != "classic" or group.state_name in ("Stable", "Empty"):
            self._off_target.clear()
        elif getattr(previous_group, "group_type", None) == "consumer":
            for member_id, member in group.members.items():
                owned = embedded.decode_assignment(member.assignment, self.cluster)[0]
                target = previous_group.targets.get(member_id, {})
                if owned != {topic_id: target[topic_id] for topic_id in target.keys() & self.cluster.by_id}:
                    self._off_target.add(member.group_instance_id or member_id)
                for kind, name in _KAFKA_TIMER_NAMES.items():
                    if deadline_ms := previous_timers.get((kind, GROUP, member_id)):
                        self._leftover_timers.add((f"{name}-{GROUP}-{member_id}", deadline_ms))

    def _has_off_target_member(self, classic):
        return not self._off_target.isdisjoint([*classic.members, *classic.static_members])

    def fire(self, key):
        group = self.group
        may_strand = (
            key[0] == patterns.RESOLVE
            and self.shard.is_consumer_group(GROUP)
            and patterns.may_strand_partitions(group)
        )
        unresolved = group.patterns.keys() - group.resolved.keys() if may_strand else ()
        timers = self.timers.copy()
        super().fire(key)
        self._track_downgrade(group, timers)
        if unresolved and not any(group.resolved[pattern].topics for pattern in unresolved):
            raise KnownDifferenceError("a new pattern without matches releases the member's partitions")

    def start(self, request):
        self._check_comparable(request)
        self._uuids.advance()
        before = getattr(self.group, "group_type", None), getattr(self.group, "is_empty", True)
        classic = self.group if before == ("classic", False) else None
        previous_group, previous_timers = self.group, self.timers.copy()
        previously_resolved = set(getattr(self.group, "resolved", ()))
        previous_hash = getattr(self.group, "metadata_hash", None)
        ticket = super().start(request)
        if classic is not None and self.shard.is_consumer_group(GROUP):
            self._check_upgrade_comparable(classic, request)
        self._track_downgrade(previous_group, previous_timers)
        self.history.append(f"{ticket} at {self.now_ms}: {request} -> {self.answers.get(ticket)}")
        targets = getattr(self.group, "targets", {})
        given = {
            member: {key.hex(): list(found) for key, found in one.items()} for member, one in targets.items()
        }
        self._sent[ticket] = request
        result = self._request(ticket, *_encode(request), targets=given)
        resolves = any(map(_is_resolution, result["records"]))
        if resolves and isinstance(request, requests.JoinRequest):
            raise KnownDifferenceError(
                "a classic member's permissions never resolve the patterns of other members"
            )
        if not resolves and self._resolves_equally_many_patterns(previously_resolved):
            raise KnownDifferenceError("Kafka overlooks an unresolved pattern when another one is dropped")
        if self._has_noticed_dropped_topics(previous_hash) and not _increases_epoch(result["records"]):
            raise KnownDifferenceError(
                "a change of an unrelated topic releases an old pattern's topics sooner"
            )
        for computed in result["assignments"]:
            self._compare_assignment(computed, given)
        if not before[1] and before[0] != self.group.group_type:
            self.counts[f"conversions to {self.group.group_type}"] += 1
        return ticket

    def _resolves_equally_many_patterns(self, previously_resolved):
        """Whether the last request dropped a resolved pattern, and started to resolve as many patterns as were resolved.

        Kafka compares only the two numbers, so it resolves the patterns one heartbeat later.
        """
        if (patterns.RESOLVE, GROUP) not in self.timers:
            return False
        subscribed = self.group.patterns.keys()
        return subscribed != previously_resolved and len(subscribed) == len(previously_resolved)

    def _has_noticed_dropped_topics(self, previous_hash):
        """Whether the last request changed the metadata hash only by dropping topics, while a pattern is unresolved.

        A member that changes its pattern drops the old pattern's topics, but the epoch increases only at the next check of
        the hash. Strandline checks after a change of any topic, and Kafka only after a change of a subscribed topic.
        """
        group = self.group
        if not self.shard.is_consumer_group(GROUP) or not group.has_unresolved_pattern:
            return False
        are_topics_unchanged = self.cluster.hash_of(self._hashed_topics) == previous_hash
        has_dropped_topics = group.subscribed_topics.keys() < self._hashed_topics
        return are_topics_unchanged and has_dropped_topics and group.metadata_hash != previous_hash

    def _check_upgrade_comparable(self, classic, request):
        if self._has_off_target_member(classic):
            raise KnownDifferenceError("an upgrade right after a downgrade keeps the owners")
        replaced = classic.members.get(classic.static_members.get(request.instance_id))
        topics = frozenset()
        if replaced is not None:
            topics = embedded.decode_subscription(replaced.protocols[0][1], self.cluster).topics
        if request.topic_names == topics and self.group.epoch > classic.generation:
            raise KnownDifferenceError("an upgrade replaces an unfinished assignment")

    def _check_comparable(self, request):
        group = self.group
        if group is None or group.group_type != "consumer":
            return
        holder = group.static_members.get(getattr(request, "instance_id", None))
        if holder is not None and (holder, 0) == (request.member_id, request.member_epoch):
            raise KnownDifferenceError("a static member rejoins under its own id")
        if isinstance(request, requests.JoinRequest) and not request.member_id:
            holder = group.static_members.get(request.group_instance_id)
            is_last = (
                holder and not group.members[holder].classic and group.classic_count == len(group.members) - 1
            )
            if is_last and self.config.consumer_migration_policy in ("bidirectional", "downgrade"):
                raise KnownDifferenceError("a downgrade by a static member always rebalances")

    def _request(self, ticket, api, version, body, **more):
        body = {name: value for name, value in body.items() if name not in _NOT_ON_THE_WIRE}
        frame = cold.encode_request(api, version, 0, "c", body)[4:]
        return self._call(do="request", ticket=ticket, api=api, version=version, frame=frame.hex(), **more)

    def compare(self):
        """Compare the responses since the last call, and what the APIs that describe groups return."""
        if self.shard.is_consumer_group(GROUP):
            topics = set(self.group.subscribed_topics)
            if self.cluster.hash_of(topics) == self.group.metadata_hash:
                self._hashed_topics = topics
        for ticket, request in list(self._sent.items()):
            superseded = self.answers.get(ticket, {}).get("error_code") is ErrorCode.REBALANCE_IN_PROGRESS
            if superseded and ticket not in self._kafka_responses and self.group.group_type == "classic":
                del self._sent[
                    ticket
                ]  # Kafka never responds to a parked request that the member has repeated
                continue
            assert (ticket in self.answers) == (ticket in self._kafka_responses), (
                f"only one responded to {ticket}"
            )
            if ticket in self.answers:
                del self._sent[ticket]
                self._compare_response(request, self.answers[ticket], self._kafka_responses.pop(ticket))
        try:
            described = self.shard.describe_consumer_group(GROUP)
            described["members"] = list(described["members"])
        except KafkaError as error:
            described = requests.consumer_describe_error(GROUP, error)
        self.counts[f"state {described['group_state'] or 'classic'}"] += 1
        plain = {"include_authorized_operations": False}
        filters = {"states_filter": ["stable", "EMPTY", "Assigning"], "types_filter": ["Consumer"]}
        for api, version, body, groups in (
            (ApiKey.CONSUMER_GROUP_DESCRIBE, 1, {"group_ids": [GROUP], **plain}, [described]),
            (ApiKey.DESCRIBE_GROUPS, 6, {"groups": [GROUP], **plain}, [self.shard.describe_group(GROUP)]),
            (ApiKey.LIST_GROUPS, 5, {"states_filter": [], "types_filter": []}, self.shard.list_groups()),
            (ApiKey.LIST_GROUPS, 5, filters, self.shard.list_groups(*filters.values())),
        ):
            self._request("read", api, version, body)
            kafka = self._decode(api, version, self._kafka_responses.pop("read"))
            ours = self._round_trip(
                api, version, {"groups": groups} | ({"error_code": 0} if api is ApiKey.LIST_GROUPS else {})
            )
            assert ours == kafka, f"{api.name}: {_difference(ours, kafka)}"

    def _compare_response(self, request, body, kafka):
        api, version, _ = _encode(request)
        if api in (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT):
            error = body["topics"][0]["partitions"][0]["error_code"]
            if not error and kafka in _STALE:
                commit = getattr(request, "commit", request)
                assert commit.generation_id < self.group.current(commit.member_id).epoch
                self.counts["commits that only KIP-1251 accepts"] += 1
                return
        else:
            error = body["error_code"]
        self.counts[f"{api.name} {ErrorCode(error).name}"] += 1
        if isinstance(kafka, int):
            assert error == kafka, f"{request}: {error!r}, Kafka {ErrorCode(kafka)!r}"
            return
        if api is ApiKey.TXN_OFFSET_COMMIT:
            body = {
                "topics": [{"name": one["name"], "partitions": one["partitions"]} for one in body["topics"]]
            }
        whole = {ApiKey.OFFSET_FETCH: {"groups": [body]}, ApiKey.DELETE_GROUPS: {"results": [body]}}.get(
            api, body
        )
        ours, theirs = self._round_trip(api, version, whole), self._decode(api, version, kafka)
        if api is ApiKey.JOIN_GROUP:
            for response in (ours, theirs):
                del response["members"]
                response["protocol_name"] = response["protocol_name"] or None
        assert ours == theirs, f"{request}: {_difference(ours, theirs)}"

    def _round_trip(self, api, version, body):
        return self._plain(
            cold.decode_response(api, version, cold.encode_response(api, version, 0, body)[4:])[1]
        )

    def _decode(self, api, version, text):
        return self._plain(cold.decode_response_body(api, version, bytes.fromhex(text)))

    def _plain(self, value, name=""):
        """Return a response without the order of its lists."""
        if dataclasses.is_dataclass(value):
            names = [field.name for field in dataclasses.fields(value) if field.name not in _IGNORED_FIELDS]
            fields = {name: self._plain(getattr(value, name), name) for name in names}
            if fields.get("member_metadata") == b"":
                del fields["member_assignment"]  # during a classic rebalance; Kafka omits it
            return fields
        if isinstance(value, tuple):
            return sorted(map(self._plain, value), key=repr)
        if isinstance(value, bytes) and name.endswith("assignment"):
            found = embedded.decode_assignment(value, self.cluster)[0]
            return value[:2], sorted((topic_id, sorted(partitions)) for topic_id, partitions in found.items())
        return value

    def _has_unsubscribed_topic(self, assignment):
        """Whether a member of a consumer group gets a partition outside its subscription."""
        if not self.shard.is_consumer_group(GROUP):
            return False
        names = {topic.topic_id.hex(): topic.name for topic in self.cluster.by_name.values()}
        for member_id, partitions in assignment.items():
            member = self.group.members[member_id]
            assigned = {names[partition.partition("-")[0]] for partition in partitions}
            if not assigned <= member.topic_names | self.group.matched_topics(member):
                return True
        return False

    def _has_missing_partition(self, assignment):
        """Whether a member has a partition beyond the partition count of an existing topic.

        A classic assignment names its topics, so an upgrade applies it to a topic that was recreated with fewer partitions.
        """
        for partitions in assignment.values():
            for partition in partitions:
                topic_id, _, index = partition.partition("-")
                topic = self.cluster.by_id.get(bytes.fromhex(topic_id))
                if topic is not None and int(index) >= topic.partition_count:
                    return True
        return False

    def _has_member_without_topics(self):
        members = self.group.members.values()
        return not all(member.topic_names or self.group.matched_topics(member) for member in members)

    def _compare_assignment(self, computed, given):
        if computed["failure"] and self._has_missing_partition(computed["before"]):
            raise KnownDifferenceError("Kafka's assignor fails on a partition that no longer exists")
        assert not computed["failure"], computed["failure"]
        ours = {
            member: {f"{topic}-{index}" for topic, found in given.get(member, {}).items() for index in found}
            for member in computed["before"]
        }
        kafka = {member: set(computed["after"].get(member, ())) for member in ours}
        if self._has_unsubscribed_topic(kafka) and not self._has_unsubscribed_topic(ours):
            raise KnownDifferenceError("Kafka assigns a topic to a member that does not subscribe to it")
        # A member that joins without topics changes no subscription, so Kafka still treats all subscriptions as equal.
        # Its assignor then applies the subscription of an arbitrary member to the whole group.
        only_ours_assigns = any(ours.values()) and not any(kafka.values())
        if only_ours_assigns and computed["homogeneous"] and self._has_member_without_topics():
            raise KnownDifferenceError("Kafka applies one member's empty subscription to all members")
        assert Counter(p for found in ours.values() for p in found) == Counter(
            p for found in kafka.values() for p in found
        )
        kind = computed["assignor"]
        if kind == "range":
            assert ours == kafka, f"range: {_difference(ours, kafka)}"
        else:
            kind += ", equal subscriptions" if computed["homogeneous"] else ", different subscriptions"
            imbalance = [sum(len(found) ** 2 for found in one.values()) for one in (ours, kafka)]
            moves = [
                sum(len(set(computed["before"][m]) - found) for m, found in one.items())
                for one in (ours, kafka)
            ]
            if computed["homogeneous"]:
                assert imbalance[0] == imbalance[1], f"balance: {_difference(ours, kafka)}"
                assert moves[0] <= moves[1], f"moves: {_difference(ours, kafka)}"
            for index, name in enumerate(("Strandline", "Kafka")):
                self.counts[f"{kind}: squared loads, {name}"] += imbalance[index]
                self.counts[f"{kind}: moves, {name}"] += moves[index]
        self.counts[f"{kind}: assignments"] += 1


def _is_resolution(record):
    key, value = record
    return key.startswith(_PATTERN_KEY) and value is not None


def _increases_epoch(records):
    """Whether Kafka's records for a request increase the group epoch, apart from a resolution that follows the request."""
    own_records = itertools.takewhile(lambda record: not _is_resolution(record), records)
    return any(key.startswith(_EPOCH_KEY) for key, _ in own_records)


def _difference(ours, kafka):
    lines = (pprint.pformat(one, width=100).splitlines() for one in (ours, kafka))
    return "\n".join(difflib.unified_diff(*lines, "Strandline", "Kafka", lineterm="", n=1))


def _encode(request):
    """Return the API, version and body of a request."""
    if isinstance(request, str):
        return ApiKey.DELETE_GROUPS, 2, {"groups_names": [request]}
    if isinstance(request, TransactionalCommit):
        producer = {"transactional_id": "t", "producer_id": 1, "producer_epoch": 0}
        body = _encode(request.commit)[2]
        return ApiKey.TXN_OFFSET_COMMIT, 4, body | producer
    body = {field.name: getattr(request, field.name) for field in dataclasses.fields(request)}
    match request:
        case requests.ConsumerHeartbeatRequest(owned=owned, topic_names=names):
            return (
                ApiKey.CONSUMER_GROUP_HEARTBEAT,
                1,
                body
                | {
                    "rebalance_timeout": request.rebalance_timeout_ms,
                    "subscribed_topic_names": None if names is None else sorted(names),
                    "subscribed_topic_regex": request.pattern,
                    "server_assignor": request.assignor,
                    "topic_partitions": None
                    if owned is None
                    else [{"topic_id": key, "partitions": list(found)} for key, found in owned.items()],
                },
            )
        case requests.JoinRequest():
            return (
                ApiKey.JOIN_GROUP,
                9,
                body
                | {
                    "session_timeout": request.session_timeout_ms,
                    "rebalance_timeout": request.rebalance_timeout_ms,
                    "protocols": [{"name": name, "metadata": data} for name, data in request.protocols],
                },
            )
        case requests.SyncRequest():
            shares = [{"member_id": member, "assignment": data} for member, data in request.assignments]
            return ApiKey.SYNC_GROUP, 5, body | {"assignments": shares}
        case requests.HeartbeatRequest():
            return ApiKey.HEARTBEAT, 4, body
        case requests.LeaveRequest():
            return ApiKey.LEAVE_GROUP, 5, body | {"members": list(map(dataclasses.asdict, request.members))}
        case requests.CommitRequest(topics=(topic,)):
            generation = body.pop("generation_id")
            partitions = [
                {
                    "partition_index": topic.partitions[0].partition,
                    "committed_offset": 1,
                    "committed_metadata": "",
                }
            ]
            return (
                ApiKey.OFFSET_COMMIT,
                request.api_version,
                body
                | {
                    "generation_id_or_member_epoch": generation,
                    "topics": [{"name": topic.name, "partitions": partitions}],
                },
            )
        case requests.DeleteOffsetsRequest(topics=(topic,)):
            return (
                ApiKey.OFFSET_DELETE,
                0,
                body | {"topics": [{"name": topic.name, "partitions": [{"partition_index": 0}]}]},
            )
    if request.topics is not None:
        body["topics"] = [{"name": one.name, "partition_indexes": one.partitions} for one in request.topics]
    return ApiKey.OFFSET_FETCH, 9, {"require_stable": body.pop("require_stable"), "groups": [body]}
