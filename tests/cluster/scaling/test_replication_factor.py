"""Kafka clients change the number of replicas partition by partition, and cancel such changes."""

import asyncio
import contextlib
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, ask, patch_spec, states, trio

from strandline_cluster.model import TOPIC as TOPIC_KIND
from strandline_cluster.model import PartitionState, ReplicaRef
from strandline_cluster.partitions import transitions
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

OK = {ErrorCode.NONE}


@contextlib.asynccontextmanager
async def with_topic(directory: Path, replicas: int, config=None):
    async with trio(directory) as three:
        await three.made.create_topic(TOPIC, 2, config, replicas=replicas)
        await until(lambda: counts(three) == [replicas] * 2)
        assert await three.write(b"a") == [0]
        await asyncio.sleep(1)
        yield three


async def reassign(three: Trio, targets, *, may_change_factor: bool = True) -> set[ErrorCode]:
    partitions = [{"partition_index": number, "replicas": target} for number, target in targets.items()]
    body = {"topics": [{"name": TOPIC, "partitions": partitions}], "timeout": 5000}
    body["allow_replication_factor_change"] = may_change_factor
    response = await ask(three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
    return {row.error_code for row in response.responses[0].partitions}


def counts(three: Trio) -> list[int]:
    return [len(state.replicas) for state in states(three)]


def one_more(state: PartitionState) -> list[int]:
    return [(state.replicas[0] + 1) % 3, *state.replicas]


async def settled(three: Trio) -> tuple[list[int], int, set[str]]:
    """Restart the controller and let it work. Return replica counts, `spec.replicas` and the true conditions."""
    await three.made.stop_controller()
    await three.made.start_controller(3)
    await asyncio.sleep(20)
    topic = await three.made.store.get(TOPIC_KIND, TOPIC)
    conditions = {one["type"] for one in topic["status"]["conditions"] if one["status"] == "True"}
    return counts(three), topic["spec"].get("replicas"), conditions


async def test_the_number_changes_one_partition_at_a_time(tmp_path: Path) -> None:
    async with with_topic(tmp_path, 1) as three:
        targets = [one_more(state) for state in states(three)]
        assert await reassign(three, {0: targets[0]}) == OK
        assert await settled(three) == ([2, 1], 1, {"Ready", "ReplicasOverridden"})
        assert await reassign(three, {1: targets[1]}) == OK
        assert await settled(three) == ([2, 2], 2, {"Ready"})
        assert [list(state.replicas) for state in states(three)] == targets
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "replicas", 1)
        assert await settled(three) == ([1, 1], 1, {"Ready"}), "the old override has ended"


async def test_a_topic_that_omits_its_replicas_changes_in_steps_too(tmp_path: Path) -> None:
    async with with_topic(tmp_path, 1) as three:
        store = three.made.store
        uid = (await store.get(TOPIC_KIND, TOPIC))["metadata"]["uid"]
        await store.patch_if(
            TOPIC_KIND, TOPIC, uid=uid, tests=[], operations=[{"op": "remove", "path": "/spec/replicas"}]
        )
        assert await reassign(three, {0: one_more(states(three)[0])}) == OK
        assert await settled(three) == ([2, 1], None, {"Ready", "ReplicasOverridden"})
        assert await reassign(three, {1: one_more(states(three)[1])}) == OK
        assert await settled(three) == ([2, 2], 2, {"Ready"})
        assert [state.overrides_factor for state in states(three)] == [0, 0]


async def test_a_change_of_the_spec_applies_to_overridden_partitions(tmp_path: Path) -> None:
    async with with_topic(tmp_path, 2) as three:
        assert await reassign(three, {0: states(three)[0].replicas[:1]}) == OK
        assert await settled(three) == ([1, 2], 2, {"Ready", "ReplicasOverridden"})
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "replicas", 3)
        assert await settled(three) == ([3, 3], 3, {"Ready"})


async def test_the_last_move_can_be_cancelled_after_the_others_are_done(tmp_path: Path) -> None:
    async with with_topic(tmp_path, 1) as three:
        first, second = (state.replicas[0] for state in states(three))
        (spare,) = {0, 1, 2} - {first, second}
        await three.stop(spare)
        assert await reassign(three, {0: [spare, first], 1: [second, first]}) == OK
        await until(lambda: counts(three) == [1, 2] and not transitions.is_moving(states(three)[1]))
        assert await reassign(three, {0: None}, may_change_factor=False) == OK
        await three.start(spare)
        assert await settled(three) == ([1, 2], 2, {"Ready", "ReplicasOverridden"})
        assert states(three)[0].replicas == (first,)


async def test_fewer_replicas_than_the_minimum_leave_the_topic_valid(tmp_path: Path) -> None:
    async with with_topic(tmp_path, 3, {"min.insync.replicas": "2"}) as three:
        assert await reassign(three, {0: [0], 1: [1]}) == OK
        assert await settled(three) == ([1, 1], 3, {"Ready", "ReplicasOverridden"})
        assert await three.write(b"b") == [0]
        change = {"name": "retention.ms", "config_operation": 0, "value": "86400000"}
        body = {"resources": [{"resource_type": 2, "resource_name": TOPIC, "configs": [change]}]}
        response = await ask(three, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {**body, "validate_only": False})
        assert response.responses[0].error_code is ErrorCode.NONE


@pytest.mark.parametrize("targets", [[(2, 1)], [(1, 2)], [(2, 3)], [(1, 0, 2)], [(1,)], [(2, 1), (3, 1, 0)]])
@pytest.mark.parametrize("caught_up", [False, True])
def test_a_cancellation_restores_the_order_of_the_replicas(targets, caught_up: bool) -> None:
    state = PartitionState((0, 1), (ReplicaRef(0, 1), ReplicaRef(1, 1)), leader=0)
    for target in targets:
        state = transitions.start_reassignment(state, target)
        if caught_up:
            state = transitions.with_isr(state, [ReplicaRef(b, 1) for b in state.replicas], min_isr=1)
        state = PartitionState.from_object(state.to_object())
    assert transitions.target_of(transitions.cancel_reassignment(state)) == (0, 1)
