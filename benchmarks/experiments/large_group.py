"""The longest time for which a large consumer group occupies the event loop while it takes a new member."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from benchmarks.experiment import REPLICATED, Experiment, Row, System, Values, Workspace
from strandline_broker.errors import ErrorCode
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.requests import ConsumerHeartbeatRequest
from strandline_broker.group.shard import GroupShard
from strandline_broker.machine import Effects
from strandline_broker.wire import cold
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.batch import Record, build_batch

_MEMBERS = 1_000
_TOPICS = 100
_PARTITIONS_PER_TOPIC = 100
_CASES = {
    "uniform": "uniform assignor, all members subscribe to all topics",
    "mixed": "uniform assignor, each member subscribes to half of the topics",
    "range": "range assignor, all members subscribe to all topics",
}


class _Member:
    """A member that revokes partitions immediately. It is also the ticket of its requests."""

    def __init__(self, member_id: str, topics: frozenset[str], assignor: str) -> None:
        self._request = partial(
            ConsumerHeartbeatRequest,
            "g",
            member_id,
            rebalance_timeout_ms=60_000,
            topic_names=topics,
            assignor=assignor,
        )
        self._epoch = 0
        self._owned: dict[bytes, frozenset[int]] = {}

    def heartbeat(self, shard: GroupShard) -> Effects:
        return shard.consumer_heartbeat(self, self._request(self._epoch, owned=self._owned), 0)

    def respond(self, body: Mapping[str, Any]) -> None:
        cold.encode_response(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, 0, body)
        self._epoch = body["member_epoch"]
        topics = body["assignment"]["topic_partitions"]
        self._owned = {topic["topic_id"]: frozenset(topic["partitions"]) for topic in topics}

    def reject(self, code: ErrorCode) -> None:
        raise AssertionError(code)


class _Coordinator:
    """Runs a shard as the coordinator's runtime does, and measures the CPU time of each input."""

    def __init__(self, cluster: ClusterMetadata) -> None:
        self._shard = GroupShard(GroupConfig(), random.Random(0), cluster)
        self._due: list[tuple[str, ...]] = []
        self.longest_s = 0.0

    def settle(self, members: list[_Member]) -> None:
        """Send heartbeats until the group is stable."""
        while True:
            for member in members:
                self._run(partial(member.heartbeat, self._shard))
            while self._due:
                self._run(partial(self._shard.on_timer, self._due.pop(), 0))
            if self._shard.list_groups(["Stable"]):
                return

    def _run(self, operation: Callable[[], Effects]) -> None:
        began = time.thread_time()
        effects = operation()
        if effects.records:
            build_batch([Record(timestamp=0, key=key, value=value) for key, value in effects.records])
            self._shard.append_committed(effects.token, 0)
        for ticket, body in (*effects.replies, *effects.committed):
            ticket.respond(body)
        self._due += [key for key, deadline_ms in effects.timers if deadline_ms == 0]
        self.longest_s = max(self.longest_s, time.thread_time() - began)


def measure(_: System, workspace: Workspace) -> Values:
    """Add one member to a stable group, for each kind of group."""
    rng = random.Random(0)
    cluster = ClusterMetadata()
    names = [f"topic-{number}" for number in range(_TOPICS)]
    for name in names:
        cluster.put_topic(name, rng.randbytes(16), _PARTITIONS_PER_TOPIC)
    values = {}
    for case in _CASES:
        members = [
            _Member(
                f"member-{number:05}",
                frozenset(rng.sample(names, _TOPICS // 2) if case == "mixed" else names),
                "range" if case == "range" else "uniform",
            )
            for number in range(workspace.scaled(_MEMBERS) + 1)
        ]
        coordinator = _Coordinator(cluster)
        coordinator.settle(members[1:])
        coordinator.longest_s = 0.0
        # The new member sorts first, which shifts every range.
        coordinator.settle(members)
        values[f"{case}_ms"] = 1000 * coordinator.longest_s
    return values


EXPERIMENT = Experiment(
    name="large-group",
    title="A large consumer group",
    method=(
        "A stable group of 1,000 members with `group.protocol=consumer` and 10,000 partitions in 100 topics takes one more "
        "member. The coordinator's state machine runs without a broker. The table shows the longest CPU time of one "
        "heartbeat or one slice of the assignment until the group is stable again, including the encoding of the record "
        "batch and of the response."
    ),
    rows=tuple(Row(f"{case}_ms", title, "ms") for case, title in _CASES.items()),
    measure=measure,
    suites={"main": (REPLICATED,)},
)
