"""A topic whose creator names no replication factor gets the cluster's default, as a target."""

import asyncio

import pytest
import yaml
from tests.harness.api.topic_requests import wish
from tests.harness.brokers.bare_topics import (
    apply_bare_topic,
    condition,
    create,
    has_replicas,
    report_restart,
    reports,
    set_cluster,
    stored,
)
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.trio import TOPIC, Trio, ask, patch_spec, states, trio

from strandline_broker.monitoring.metrics import take_snapshot
from strandline_cluster.model import CLUSTER, new_object
from strandline_cluster.model import TOPIC as TOPIC_KIND
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

MIN_ISR = "min.insync.replicas"


async def use_production_settings(three: Trio, request) -> None:
    text = (request.config.rootpath / "manifests/examples/production.yaml").read_text()
    spec = next(yaml.safe_load_all(text))["spec"]
    await set_cluster(three, config=spec.get("config", {}), brokerConfig=spec["brokerConfig"])


async def test_a_bare_topic_of_the_production_cluster_survives_a_lost_volume(tmp_path, request):
    async with trio(tmp_path) as three:
        await use_production_settings(three, request)
        await apply_bare_topic(three)
        assert await three.write(b"a", b"b") == [0, 0]
        lost = three.leader().config.broker_id
        await three.crash(lost)
        del three.made.machines.disks[lost]
        await three.start(lost)
        await until(lambda: three.log_ends() == {0: 2, 1: 2, 2: 2})
        leader = await three.in_sync(3)
        await eventually(lambda: three.read(leader), lambda values: values == [b"a", b"b"])
        assert "replicas" not in (await stored(three))["spec"]


async def test_the_production_cluster_stays_ready_through_a_rolling_update(tmp_path, request):
    async with trio(tmp_path) as three:
        await use_production_settings(three, request)
        await apply_bare_topic(three)
        await reports(three, TOPIC_KIND, "Ready")
        await reports(three, CLUSTER, "Ready")
        for broker_id in range(3):
            report_restart(three, broker_id)
            await three.stop(broker_id)
            cluster = await eventually(
                lambda: stored(three, CLUSTER), lambda obj: obj["status"]["readyReplicas"] == 2
            )
            assert condition(cluster, "Ready")["status"] == "True"
            assert await three.write(b"a") == [0]
            await three.start(broker_id)
            await eventually(lambda: stored(three, CLUSTER), lambda obj: not obj["status"]["underReplicated"])


@pytest.mark.parametrize("source", ["brokers", "default_replication_factor", "default.replication.factor"])
@pytest.mark.parametrize("creator", ["manifest", "client"])
async def test_manifests_and_clients_follow_the_same_setting(tmp_path, creator, source):
    keys = {"default_replication_factor": "2"} if source == "brokers" else {}
    async with trio(tmp_path, **keys) as three:
        await set_cluster(three, brokerConfig={} if keys else {source: 2})
        if creator == "client":
            assert (await create(three)).replication_factor == 2
        else:
            await apply_bare_topic(three)
        await has_replicas(three, 2)
        assert "replicas" not in (await stored(three))["spec"]

        await set_cluster(three, brokerConfig={"default_replication_factor": 3})
        await asyncio.sleep(5)
        assert len(states(three)[0].replicas) == 2, "an existing topic does not follow a new default"


async def test_a_topic_that_starts_beside_a_cordoned_broker_is_under_replicated_and_grows(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, cordonedBrokers=[2])
        assert (await create(three)).replication_factor == 2
        assert await three.write(b"a") == [0]
        body = {"topics": [wish(TOPIC, 102)], "timeout": 5_000, "validate_only": False}
        assert (await ask(three, ApiKey.CREATE_PARTITIONS, 3, body)).results[0].error_code == 0
        status = (await eventually(lambda: stored(three), lambda obj: obj["status"]["partitions"] == 102))[
            "status"
        ]
        assert (status["replicas"], status["underReplicated"]) == (2, 102)
        assert condition({"status": status}, "Ready")["status"] == "True"

        await set_cluster(three, cordonedBrokers=[])
        await has_replicas(three, 3)
        assert three.log_ends() == {0: 1, 1: 1, 2: 1}
        await eventually(lambda: stored(three), lambda obj: not obj["status"]["underReplicated"])


async def test_only_a_manifest_starts_below_the_minimum_of_the_cluster(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, config={MIN_ISR: "2"})
        await three.stop(1)
        await three.stop(2)
        await asyncio.sleep(1)
        assert (await create(three)).error_code == ErrorCode.INVALID_REPLICATION_FACTOR

        await apply_bare_topic(three)
        warned = await reports(three, TOPIC_KIND, "TooFewReplicas")
        assert "so 1 is in effect" in condition(warned, "TooFewReplicas")["message"]
        assert condition(warned, "Ready")["status"] == "True"
        await three.start(1)
        await has_replicas(three, 2)
        await eventually(lambda: stored(three), lambda obj: not condition(obj, "TooFewReplicas"))


async def test_a_topic_with_its_own_minimum_waits_for_that_many_brokers(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, cordonedBrokers=[1, 2])
        await apply_bare_topic(three, config={MIN_ISR: "2"})
        await reports(three, TOPIC_KIND, "NotEnoughBrokers")
        assert states(three) == []
        await set_cluster(three, cordonedBrokers=[2])
        await has_replicas(three, 2)

        await set_cluster(three, drainedBrokers=[1, 2])
        rejection = condition(await reports(three, CLUSTER, "ScaleDownRefused"), "ScaleDownRefused")
        assert "lower min.insync.replicas of the Topic to 1" in rejection["message"]
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "config", {MIN_ISR: "1"})
        await has_replicas(three, 1)


@pytest.mark.parametrize("spec", [{"replicas": 3}, {}], ids=["waits", "grows"])
async def test_a_topic_from_the_time_of_an_outage_gets_leaders_on_all_brokers(tmp_path, spec):
    async with trio(tmp_path) as three:
        await three.stop(2)
        await three.made.create_topic("on-the-others", partitions=30, replicas=2)
        await apply_bare_topic(three, partitions=6, **spec)
        await asyncio.sleep(60)
        await three.start(2)
        await has_replicas(three, 3)
        await asyncio.sleep(5)
        assert sorted(state.replicas[0] for state in states(three)) == [0, 0, 1, 1, 2, 2]


async def test_the_built_in_factor_follows_a_drain_and_grows_back(tmp_path):
    async with trio(tmp_path) as three:
        notices = []
        three.made.controller._writer._notify = notices.append
        await apply_bare_topic(three, partitions=2)
        assert await three.write(b"a") == [0]
        await set_cluster(three, drainedBrokers=[2])
        await has_replicas(three, 2)
        (reduced,) = [notice for notice in notices if notice.reason == "ProtectionReduced"]
        assert "falls from 3 to 2" in reduced.message
        status = (await eventually(lambda: stored(three), lambda obj: obj["status"]["replicas"] == 2))[
            "status"
        ]
        assert status["underReplicated"] == 0

        await set_cluster(three, drainedBrokers=[])
        await has_replicas(three, 3)
        assert three.log_ends() == {0: 1, 1: 1, 2: 1}


async def test_an_explicit_default_rejects_a_scale_down(tmp_path):
    async with trio(tmp_path, default_replication_factor="3") as three:
        await create(three)
        await set_cluster(three, replicas=2)
        rejection = condition(await reports(three, CLUSTER, "ScaleDownRefused"), "ScaleDownRefused")
        assert len(states(three)[0].replicas) == 3
        assert "set spec.replicas of the Topic to 2" in rejection["message"]
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "replicas", 2)
        await has_replicas(three, 2)


@pytest.mark.parametrize(
    ("keys", "code"), [({}, 0), ({"default_replication_factor": "3"}, ErrorCode.POLICY_VIOLATION)]
)
async def test_only_the_built_in_factor_counts_as_one_replica(tmp_path, keys, code):
    async with trio(tmp_path, **keys) as three:
        await asyncio.sleep(1)
        internal = three.brokers[0].view.replica_count // 3
        await set_cluster(three, config={"broker.max.partitions": str(internal + 2)})
        assert (await create(three, num_partitions=2)).error_code == 0
        body = {"topics": [wish(TOPIC, 6)], "timeout": 5_000, "validate_only": False}
        assert (await ask(three, ApiKey.CREATE_PARTITIONS, 3, body)).results[0].error_code == code


async def test_spec_replicas_replaces_the_target_permanently(tmp_path):
    async with trio(tmp_path) as three:
        await apply_bare_topic(three)
        await has_replicas(three, 3)
        await patch_spec(three.made.store, TOPIC_KIND, TOPIC, "replicas", 1)
        await has_replicas(three, 1)
        uid = (await stored(three))["metadata"]["uid"]
        removal = [{"op": "remove", "path": "/spec/replicas"}]
        await three.made.store.patch_if(TOPIC_KIND, TOPIC, uid=uid, tests=[], operations=removal)
        await asyncio.sleep(5)
        assert len(states(three)[0].replicas) == 1


async def test_a_partition_keeps_the_number_of_replicas_that_a_client_chose(tmp_path):
    async with trio(tmp_path) as three:
        await create(three, num_partitions=2)
        moves = [{"name": TOPIC, "partitions": [{"partition_index": 0, "replicas": [1]}]}]
        await ask(three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, {"topics": moves, "timeout": 1_000})
        await asyncio.sleep(10)
        assert [len(state.replicas) for state in states(three)] == [1, 3]
        assert (await reports(three, TOPIC_KIND, "ReplicasOverridden"))["status"]["underReplicated"] == 0


async def test_an_undeleted_topic_keeps_its_target(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, cordonedBrokers=[2])
        await apply_bare_topic(three, deletionPolicy="Delete")
        await has_replicas(three, 2)
        await three.made.store.delete_if(TOPIC_KIND, TOPIC, uid=(await stored(three))["metadata"]["uid"])
        await asyncio.sleep(2)
        spec, annotations = {"clusterRef": {"name": "test"}}, {"strandline.io/undelete": "true"}
        await three.made.store.create(
            TOPIC_KIND, new_object(TOPIC_KIND, TOPIC, spec, annotations=annotations)
        )
        await has_replicas(three, 2)
        await set_cluster(three, cordonedBrokers=[])
        await has_replicas(three, 3)
        assert "replicas" not in (await stored(three))["spec"]


async def test_an_assignment_decides_the_factor_of_a_bare_topic(tmp_path):
    async with trio(tmp_path) as three:
        annotations = {"strandline.io/replica-assignment": '{"0":[2]}'}
        manifest = new_object(TOPIC_KIND, TOPIC, {"clusterRef": {"name": "test"}}, annotations=annotations)
        await three.made.store.create(TOPIC_KIND, manifest)
        await asyncio.sleep(5)
        assert [state.replicas for state in states(three)] == [(2,)]


async def test_the_transaction_log_starts_with_its_minimum_and_grows(tmp_path):
    async with trio(tmp_path) as three:

        def factors() -> set[int]:
            found = three.made.controller.view.topic_by_name(TRANSACTION_STATE)
            return {len(state.isr) for _, state in found.partitions()} if found is not None else set()

        await until(lambda: three.made.controller.view.topic_by_name(CONSUMER_OFFSETS) is not None)
        await set_cluster(three, cordonedBrokers=[1, 2])
        await ask(three, ApiKey.FIND_COORDINATOR, 3, {"key": "billing", "key_type": 1})
        waiting = await reports(three, CLUSTER, "NotEnoughBrokers")
        assert "transactions wait" in condition(waiting, "NotEnoughBrokers")["message"]
        assert factors() == set()

        await set_cluster(three, cordonedBrokers=[2])
        await until(lambda: factors() == {2})
        await reports(three, CLUSTER, "PartitionsUnderReplicated")
        await set_cluster(three, cordonedBrokers=[])
        await until(lambda: factors() == {3})


async def test_the_metrics_count_a_replica_that_a_cordon_withholds(tmp_path):
    async with trio(tmp_path) as three:
        await set_cluster(three, cordonedBrokers=[2])
        await apply_bare_topic(three)
        for spec, replicas, expected in (
            ({}, 2, 1),
            ({"drainedBrokers": [2]}, 2, 0),
            ({"drainedBrokers": [], "cordonedBrokers": []}, 3, 0),
        ):
            await set_cluster(three, **spec)
            await has_replicas(three, replicas)
            await asyncio.sleep(1)
            assert take_snapshot(three.leader()).topics[TOPIC].under_replicated == expected
