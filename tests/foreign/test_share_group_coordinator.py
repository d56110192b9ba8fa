"""Share groups in the group shard against Kafka's coordinator, on random request sequences. See `test_group_coordinator`.

Errors, assignments and descriptions must be equal after every step. Epochs are not compared, because the coordinators
increase them at different moments, so each member remembers one epoch per coordinator.
"""

import os
import random
import subprocess
import sys
from collections import Counter

import pytest
from tests.foreign.coordinator_oracle import ComparedCoordinator
from tests.harness.group import share
from tests.harness.group.consumers import GROUP, Coordinator
from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_jars import PROTOCOL_VERSION

from strandline_broker.group.config import GroupConfig
from strandline_broker.group.share import lifecycle
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = pytest.mark.foreign
HEARTBEAT, DESCRIBE = ApiKey.SHARE_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_DESCRIBE


class ComparedShareGroup(ComparedCoordinator):
    def __init__(self, *arguments, **topics):
        self.epochs = {}
        self.assignments = {}
        super().__init__(*arguments, **topics)

    def share_heartbeat(self, member_id, topics, epochs):
        """Send a heartbeat to both coordinators, with our epoch and Kafka's."""
        ticket = Coordinator.start(self, share.heartbeat_of(member_id, epochs[0], topics))
        ours = self.answers[ticket]
        self.history.append(f"{member_id} {epochs} {topics} -> {ours}")
        targets = getattr(self.group, "targets", {})
        given = {
            member: {key.hex(): list(found) for key, found in one.items()} for member, one in targets.items()
        }
        if not ours["error_code"] and epochs[0] >= 0:
            share.initialize(self)
        body = {
            "group_id": GROUP,
            "member_id": member_id,
            "member_epoch": epochs[1],
            "subscribed_topic_names": topics,
        }
        for computed in self._request(ticket, HEARTBEAT, 1, body, targets=given)["assignments"]:
            self._compare_sharing(computed, given)
        kafka = self._kafka_responses.pop(ticket)
        self.counts[f"{HEARTBEAT.name} {ours['error_code'].name}"] += 1
        assert ours["error_code"] == (kafka if isinstance(kafka, int) else ErrorCode.NONE), kafka
        if ours["error_code"] or epochs[0] < 0:
            return
        responses = self._round_trip(HEARTBEAT, 1, ours), self._decode(HEARTBEAT, 1, kafka)
        self.epochs[member_id] = [response["member_epoch"] for response in responses]
        held = [response["assignment"] or self.assignments[member_id] for response in responses]
        assert held[0] == held[1], responses
        self.assignments[member_id] = held[0]

    def _compare_sharing(self, computed, given):
        assert not computed["failure"], computed["failure"]
        ours = {
            member: {f"{topic}-{index}" for topic, found in given.get(member, {}).items() for index in found}
            for member in computed["before"]
        }
        # With different subscriptions, Kafka's target keeps deleted and unsubscribed topics. Its responses omit them.
        topics = filter(None, map(self.cluster.by_name.get, self.group.subscribed_topics))
        subscribed = tuple(topic.topic_id.hex() for topic in topics)
        kafka = {m: {one for one in computed["after"].get(m, ()) if one.startswith(subscribed)} for m in ours}
        holders = [
            Counter(partition for found in one.values() for partition in found) for one in (ours, kafka)
        ]
        assert holders[0].keys() == holders[1].keys()
        kind = "equal subscriptions" if computed["homogeneous"] else "different subscriptions"
        self.counts[f"{kind}: assignments"] += 1
        for name, one in (("Strandline", ours), ("Kafka", kafka)):
            self.counts[f"{kind}: squared loads, {name}"] += sum(len(found) ** 2 for found in one.values())
            self.counts[f"{kind}: moves, {name}"] += sum(
                len(set(computed["before"][m]) - one[m]) for m in one
            )

    def compare(self):
        super().compare()
        if not self.shard.is_share_group(GROUP):
            return
        described = self.shard.describe_share_group(GROUP)
        described["members"] = list(described["members"])
        self._request("read", DESCRIBE, 1, {"group_ids": [GROUP], "include_authorized_operations": False})
        both = (
            self._round_trip(DESCRIBE, 1, {"groups": [described]})["groups"][0],
            self._decode(DESCRIBE, 1, self._kafka_responses.pop("read"))["groups"][0],
        )
        for group in both:
            group["members"] = {one["member_id"]: one | {"member_epoch": 0} for one in group["members"]}
            del group["group_epoch"], group["assignment_epoch"]
        assert both[0] == both[1]

    def reload(self, rng=None):
        super().reload(rng)
        self.epochs = {member_id: epochs[::-1] for member_id, epochs in self.epochs.items()}


def step(coordinator, rng, subscriptions):
    member_id, draw = f"m{rng.randrange(8)}", rng.random()
    coordinator.wait(rng.choice((1, 500, 3_001)))
    if draw < 0.8:
        if member_id not in getattr(coordinator.group, "members", ()):
            epochs = [rng.choice((0, 0, 0, 0, 3, -1))] * 2
        else:
            epochs = rng.choice([coordinator.epochs[member_id]] * 10 + [[-1, -1], [9_999, 9_999]])
        is_full = epochs[0] == 0 or rng.random() < 0.15
        coordinator.share_heartbeat(member_id, rng.choice(subscriptions) if is_full else None, epochs)
    elif draw < 0.85:
        share.change_topics(coordinator, rng)
    elif draw < 0.88:
        coordinator.reload(rng)
    elif draw < 0.9:
        coordinator.wait(rng.choice((0, 50_000)))
        share.change_state(coordinator, lifecycle.begin_deletion, None)
        coordinator.send(GROUP)
    elif coordinator.shard.is_share_group(GROUP):
        others = share.other_requests(coordinator)
        coordinator.send(rng.choice(list(others.values())))
    coordinator.compare()


def run_sequence(oracle, seed, counts):
    rng = random.Random(seed)
    config = GroupConfig(share_max_size=rng.choice((4, 200)))
    coordinator = ComparedShareGroup(oracle, config, counts, a=rng.randint(1, 12), b=2, c=1)
    subscriptions = rng.choice(([["a"]], [["a", "b"]], [["a"], ["a", "b"], ["b", "c"]]))
    try:
        for _ in range(150):
            step(coordinator, rng, subscriptions)
            counts["steps"] += 1
    except AssertionError as error:
        return "\n".join(map(str, (f"seed {seed}", *coordinator.history[-5:], error)))
    return None


def subscribed_partitions(group):
    """Kafka initializes only these. Strandline also initializes the added partitions of topics without a subscriber."""
    return {(topic_id, index) for topic_id, indexes in group.unready().items() for index in indexes}


def test_the_shard_and_kafkas_coordinator_agree_on_share_groups(monkeypatch):
    monkeypatch.setattr(lifecycle, "pending_initializations", subscribed_partitions)
    first_seed = int(os.environ.get("GROUP_SEEDS", "0").partition(":")[0])
    seeds = range(first_seed, first_seed + 30)
    counts, command = Counter(), program_command("CoordinatorOracle", version=PROTOCOL_VERSION)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as oracle:
        failures = [failure for seed in seeds if (failure := run_sequence(oracle, seed, counts))]
    sys.stdout.writelines(f"{count:8} {name}\n" for name, count in sorted(counts.items()))
    assert not failures, f"{len(failures)} sequences differ:\n\n" + "\n\n".join(failures[:6])
    assert counts["failovers"]
    for measure in ("squared loads", "moves"):
        name = f"equal subscriptions: {measure}"
        assert counts[f"{name}, Strandline"] <= 1.05 * counts[f"{name}, Kafka"]
