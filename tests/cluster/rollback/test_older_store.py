"""The brokers write their newest view back to a store that was restored from a backup, or lost."""

import asyncio
import re
from dataclasses import replace

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.trio import TOPIC, ask, patch_spec
from tests.harness.restore.older_store import STAMPS_ADVANCE_S, site_with_topic
from tests.virtual.store_server import Snapshot
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.server import registration, volume
from strandline_cluster import model
from strandline_cluster.access.acl import AclRule, Operation, Permission, ResourceType
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_ACCEPT,
    ANNOTATION_RECOVER_FROM,
    CLUSTER,
    CLUSTER_STATE,
    CREATED_BY_KAFKA_ADMIN,
    LEASE,
    PARTITION_SET,
    AccessRules,
    RecoveryPhase,
)
from strandline_cluster.stores.store import Unavailable
from strandline_protocol.apis import ApiKey

ALLOW = AclRule(ResourceType.TOPIC, TOPIC, "User:alice", Operation.READ)
DENY = AclRule(ResourceType.TOPIC, TOPIC, "User:bob", Operation.READ, Permission.DENY)


async def fail_over(site):
    """Back the store up as the leader crashes, and write `new` without it. Return the backup and the brokers' ids."""
    stale = site.three.leader().config.broker_id
    snapshot = site.server.snapshot()
    await site.three.crash(stale)
    await site.three.in_sync(2)
    assert await site.three.write(b"new") == [0]
    await asyncio.sleep(STAMPS_ADVANCE_S)
    return snapshot, stale, sorted(site.three.brokers)


async def lead_alone(site):
    """Restore the store, and let the broker that missed `new` lead alone."""
    snapshot, stale, current = await fail_over(site)
    await site.crash_all()
    site.server.restore(snapshot, bump=True)
    await site.new_controller()
    await asyncio.sleep(0.5)
    for broker_id in current:
        site.made.controller.process_ended(broker_id)
    await site.three.start(stale)
    await site.three.in_sync(1)
    return snapshot, stale, current


def enforced_rules(broker):
    return [rule for source in broker.view.access_rules() for rule in source.rules]


def choices(message):
    return re.findall(rf"{ANNOTATION_RECOVER_FROM}=(\w+/\d+)", message)


@pytest.mark.parametrize("bump", [False, True])
@pytest.mark.parametrize("brokers", ["running", "stopped", "crashed"])
async def test_records_topics_and_revocations_survive_a_restore(tmp_path, brokers, bump):
    async with site_with_topic(tmp_path) as site:
        three = site.three
        sources = [
            AccessRules("test", CREATED_BY_KAFKA_ADMIN, (ALLOW,)),
            AccessRules("test", "User/alice", (ALLOW, DENY)),
        ]
        admin, user = [site.server.create(ACCESS_RULES, source.to_object())["metadata"] for source in sources]
        snapshot, stale, current = await fail_over(site)
        await patch_spec(site.store, ACCESS_RULES, admin["name"], "rules", [])
        await site.store.delete_if(ACCESS_RULES, user["name"], uid=user["uid"])
        await site.made.create_topic("later", replicas=2)
        await asyncio.sleep(1)
        topic_id = three.leader().view.topics["later"].topic_id
        if brokers == "stopped":
            await asyncio.gather(*map(three.stop, current))
        if brokers != "running":
            await site.crash_all()
        site.server.restore(snapshot, bump=bump)
        restored_at = now()
        if brokers != "running":
            await site.new_controller()
            site.launch(*current)
        site.launch(stale)
        await site.recovered()
        await site.assert_serves(b"old", b"new")
        assert now() - restored_at < 20
        for broker in three.brokers.values():
            assert broker.view.topics["later"].topic_id == topic_id
            assert enforced_rules(broker) == [DENY]
        assert not site.made.lost


async def test_a_lease_of_an_earlier_incarnation_does_not_stop_its_successor(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot, stale, _ = await fail_over(site)
        await site.three.start(stale)
        await asyncio.sleep(STAMPS_ADVANCE_S)
        site.server.restore(snapshot)
        await site.recovered()
        await site.assert_serves(b"old", b"new")
        assert not site.made.lost


async def test_frozen_brokers_serve_and_keep_their_evidence_across_a_crash(tmp_path):
    async with site_with_topic(tmp_path) as site:
        site.server.create(ACCESS_RULES, AccessRules("test", "User/alice", (ALLOW,)).to_object())
        snapshot = await site.snapshot()
        site.delete(ACCESS_RULES)
        await site.made.stop_controller()
        await asyncio.sleep(1)
        site.server.restore(snapshot)
        await asyncio.sleep(5)
        assert await site.three.write(b"frozen") == [0]
        with pytest.raises(Unavailable):
            await site.three.leader().store.list(ACCESS_RULES)
        await site.crash_all()
        await site.new_controller()
        site.launch(0, 1, 2)
        await site.recovered()
        await site.assert_serves(b"old", b"frozen")
        assert not enforced_rules(site.three.leader())


async def test_unacknowledged_records_in_a_reused_epoch_are_truncated(tmp_path):
    async with site_with_topic(tmp_path) as site:
        _, _, current = await lead_alone(site)
        assert await site.three.write(b"own", acks=1) == [0]
        site.launch(*current)
        await site.recovered()
        await site.assert_serves(b"old", b"new")


async def test_a_second_restore_does_not_make_a_stale_broker_the_donor(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot, _, current = await lead_alone(site)
        site.launch(current[0])
        await asyncio.sleep(5)
        await site.crash_all()
        site.server.restore(snapshot, bump=True)
        await site.new_controller()
        site.launch(0, 1, 2)
        await site.recovered()
        assert list(site.recovery.witnesses) == current
        await site.assert_serves(b"old", b"new")


@pytest.mark.parametrize(("choice", "kept", "set_aside"), [(0, b"new", b"own"), (1, b"own", b"new")])
async def test_a_person_chooses_between_two_histories_with_acknowledged_records(
    tmp_path, choice, kept, set_aside
):
    async with site_with_topic(tmp_path, min_isr=1) as site:
        _, _, current = await lead_alone(site)
        assert await site.three.write(b"own") == [0]
        site.launch(*current)
        await until(lambda: site.condition("HistoriesDiverged"))
        await site.annotate(ANNOTATION_RECOVER_FROM, choices(site.condition("HistoriesDiverged"))[choice])
        await site.recovered()
        await site.assert_serves(b"old", kept)
        files = (file for broker_id in range(3) for file in site.made.disk(broker_id).files())
        assert any("-diverged" in path and set_aside in inode.data for path, inode in files)


async def test_a_missing_broker_is_awaited_until_a_person_names_a_donor(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot, stale, current = await fail_over(site)
        site.server.restore(snapshot)
        await site.annotate(ANNOTATION_RECOVER_FROM, f"r0000000/{current[0]}")
        await until(lambda: choices(site.condition("StoreIsOlder")))
        message = site.condition("StoreIsOlder")
        assert f"waits for broker {stale}." in message
        assert "does not name this recovery" in message
        await site.annotate(ANNOTATION_RECOVER_FROM, f" {choices(message)[0].upper()}\r\n")
        await site.recovered()
        recovery = site.recovery
        await site.three.start(stale)
        await site.assert_serves(b"old", b"new")
        assert site.recovery.incident == recovery.incident


@pytest.mark.parametrize("interruption", ["crash", "restore"])
@pytest.mark.parametrize("written", [0, 1, 2, 3])
async def test_an_interrupted_write_back_is_repeated(tmp_path, written, interruption):
    async with site_with_topic(tmp_path) as site:
        snapshot, stale, _ = await fail_over(site)
        site.server.restore(snapshot)
        site.launch(stale)
        await until(lambda: site.recovery.donors and len(site.recovery.written) >= written)
        if interruption == "restore":
            site.server.restore(snapshot)
        else:
            donor = site.recovery.donors[PARTITION_SET].broker_id
            await site.three.crash(donor)
            site.launch(donor)
        await site.recovered()
        await site.assert_serves(b"old", b"new")


async def test_a_rejected_write_back_is_reported(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot = await site.snapshot()
        await site.made.create_topic("later")
        await asyncio.sleep(1)

        def deny(kind, obj):
            raise Unavailable("partitionsets is forbidden")

        site.server.create = deny
        site.server.restore(snapshot)
        await until(lambda: "partitionsets is forbidden" in site.condition("StoreIsOlder"))
        del site.server.create
        await site.recovered()


async def test_old_settings_wait_for_acceptance(tmp_path):
    async with site_with_topic(tmp_path) as site:
        await patch_spec(site.store, model.TOPIC, TOPIC, "config", {"retention.ms": "3600000"})
        snapshot = await site.snapshot()
        await patch_spec(site.store, model.TOPIC, TOPIC, "config", {"retention.ms": "-1"})
        await patch_spec(site.store, CLUSTER, "test", "authorization", {"type": "simple"})
        await patch_spec(site.store, CLUSTER, "test", "kafkaAdmin", "None")
        await asyncio.sleep(1)
        site.server.restore(snapshot)
        await site.recovered()
        await site.three.stop(0)
        broker = await site.three.start(0)

        def settings():
            view = broker.view
            return (
                broker.access.enabled,
                view.last_cluster.kafka_admin,
                view.topics[TOPIC].config["retention.ms"],
            )

        assert settings() == (True, "None", "-1")
        await site.annotate(ANNOTATION_ACCEPT, site.recovery.incident)
        await until(lambda: settings() == (False, "All", "3600000"))


async def test_a_topic_that_the_older_store_created_under_a_used_name_is_hidden(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot = await site.snapshot()
        await site.made.create_topic("later")
        await asyncio.sleep(1)
        topic_id = site.three.leader().view.topics["later"].topic_id
        await site.crash_all()
        site.server.restore(snapshot)
        await site.new_controller()
        await site.made.create_topic("later")
        await until(lambda: "later" in site.made.controller.view.topics)
        site.launch(0, 1, 2)
        await site.recovered()
        view = site.three.leader().view
        assert view.topics["later"].topic_id == topic_id
        assert len(view.hidden_named("later")) == 1


@pytest.mark.parametrize("loss", ["etcd", "etcd and one volume", "namespace"])
async def test_a_lost_store_is_rebuilt(tmp_path, loss):
    async with site_with_topic(tmp_path) as site:
        cluster_id = site.state.cluster_id
        site.server.create(ACCESS_RULES, AccessRules("test", CREATED_BY_KAFKA_ADMIN, (DENY,)).to_object())
        await asyncio.sleep(1)
        if loss == "namespace":
            await site.made.stop_controller()
            for kind in (ACCESS_RULES, PARTITION_SET, LEASE, CLUSTER, CLUSTER_STATE):
                site.delete(kind)
                await asyncio.sleep(1)
            await site.three.stop(0)
        await site.crash_all()
        if loss == "etcd and one volume":
            del site.made.machines.disks[0]
        site.server.restore(Snapshot(0, {}))
        await site.new_controller()
        await site.made.create_topic(TOPIC, config={"min.insync.replicas": "2"}, replicas=3)
        site.launch(0, 1, 2)
        await site.recovered()
        await site.assert_serves(b"old")
        assert site.recovery.hold.is_recreated
        assert site.state.cluster_id == site.three.brokers[0].cluster_id == cluster_id
        assert enforced_rules(site.three.leader()) == [DENY]


async def test_empty_volumes_without_a_store_start_a_new_cluster(tmp_path):
    async with site_with_topic(tmp_path) as site:
        await site.crash_all()
        site.made.machines.disks.clear()
        site.server.restore(Snapshot(0, {}))
        await site.new_controller()
        await site.made.create_topic(TOPIC, replicas=3)
        site.launch(0, 1, 2)
        await site.recovered()
        assert site.recovery.phase is RecoveryPhase.DONE
        await site.assert_serves()


async def test_an_old_partition_set_alone_is_overwritten(tmp_path):
    async with site_with_topic(tmp_path) as site:
        old = site.three.leader().view.topics[TOPIC].slices[0]
        _, stale, _ = await fail_over(site)
        await patch_spec(site.store, PARTITION_SET, old.name, "partitions", old.spec_object()["partitions"])
        site.launch(stale)
        await site.recovered()
        await site.assert_serves(b"old", b"new")


async def test_one_old_lease_does_not_let_a_stale_broker_overwrite_the_store(tmp_path):
    async with site_with_topic(tmp_path) as site:
        leases = (await site.snapshot()).objects[LEASE]
        _, stale, _ = await fail_over(site)
        await site.crash_all()
        mixed, name = site.server.snapshot(), f"test-broker-{stale}"
        mixed.objects[LEASE][name] = leases[name]
        site.server.restore(mixed)
        await site.new_controller()
        site.launch(0, 1, 2)
        await until(lambda: site.condition("HistoriesDiverged"))
        await site.annotate(ANNOTATION_RECOVER_FROM, choices(site.condition("HistoriesDiverged"))[1])
        await site.recovered()
        await site.assert_serves(b"old", b"new")


async def test_a_witness_that_returns_after_another_history_was_chosen_is_overruled(tmp_path):
    async with site_with_topic(tmp_path, min_isr=1) as site:
        _, stale, current = await lead_alone(site)
        assert await site.three.write(b"own") == [0]
        site.launch(current[0])
        await until(lambda: site.recovery.is_frozen)
        await site.three.crash(current[0])
        await site.annotate(ANNOTATION_RECOVER_FROM, f"{site.recovery.incident}/{stale}")
        await site.recovered()
        await asyncio.gather(*map(site.three.start, current))
        await site.assert_serves(b"old", b"own")


async def test_a_starting_broker_is_overruled_although_a_log_has_failed(tmp_path, monkeypatch, caplog):
    """Its view stays frozen until the log is truncated, so the log's retry must not wait for a current view."""
    overrule, failed_managers = ReplicaManager.overrule, set()

    async def overrule_after_disk_error(manager, *, truncate, set_aside):
        if truncate and manager not in failed_managers:
            failed_managers.add(manager)
            for key in truncate:
                manager.table.open[key].log.fail("an I/O error")
        await overrule(manager, truncate=truncate, set_aside=set_aside)

    monkeypatch.setattr(ReplicaManager, "overrule", overrule_after_disk_error)
    async with site_with_topic(tmp_path) as site:
        _, stale, current = await lead_alone(site)
        await site.three.crash(stale, seen=False)
        site.launch(*current)
        await until(lambda: site.recovery.is_frozen)
        site.launch(stale)
        await site.recovered()
        await site.assert_serves(b"old", b"new")
    assert failed_managers
    assert "a step of the recovery failed; retrying: KAFKA_STORAGE_ERROR" in caplog.text


async def test_a_volume_that_was_drained_and_discarded_after_the_backup_is_no_second_history(tmp_path):
    async with site_with_topic(tmp_path) as site:
        await site.made.create_topic("single")
        await asyncio.sleep(1)
        snapshot, view = await site.snapshot(), site.made.controller.view
        (source,) = view.partition("single", 0).replicas
        target = [(source + 1) % 3]
        topics = [{"name": "single", "partitions": [{"partition_index": 0, "replicas": target}]}]
        await ask(site.three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, {"topics": topics, "timeout": 5000})
        await until(lambda: list(view.partition("single", 0).replicas) == target)
        await site.three.stop(source)
        del site.made.machines.disks[source]
        site.server.restore(snapshot)
        site.launch(source)
        await site.recovered()
        assert list(view.partition("single", 0).isr_ids) == target


async def test_a_backup_from_before_the_upgrade_is_detected(tmp_path, monkeypatch):
    monkeypatch.setattr(registration, "FORMAT_VERSION", 6)
    monkeypatch.setattr(
        "strandline_cluster.model.BrokerLease.is_outdated", False
    )  # under that version's operator
    async with site_with_topic(tmp_path) as site:
        snapshot = await site.snapshot()
        await site.crash_all()
        monkeypatch.undo()
        for disk in site.made.machines.disks.values():
            replace(volume.load(disk), stamp=0).save(disk)  # the earlier version has none
        await site.new_controller()
        await asyncio.gather(*map(site.three.start, range(3)))
        await site.three.in_sync(3)
        assert await site.three.write(b"new") == [0]
        assert not site.alarms
        await site.crash_all()
        site.server.restore(snapshot)
        await site.new_controller()
        site.launch(0, 1, 2)
        await site.recovered()
        await site.assert_serves(b"old", b"new")


@pytest.mark.parametrize("bump", [False, True])
def test_a_view_that_watches_during_its_lists_recovers(tmp_path, monkeypatch, bump):
    monkeypatch.setattr("strandline_cluster.views.cache.LARGE_SLICE_COUNT", 1)

    async def scenario():
        async with site_with_topic(tmp_path) as site:
            snapshot, stale, _ = await fail_over(site)
            site.server.restore(snapshot, bump=bump)
            site.store.end_watches(Unavailable("etcd restarts"))
            site.launch(stale)
            await site.recovered()
            await site.assert_serves(b"old", b"new")

    run_on_virtual_time(scenario())


async def test_a_backup_from_the_middle_of_a_recovery_is_recovered_again(tmp_path):
    async with site_with_topic(tmp_path) as site:
        site.server.restore(await site.snapshot())
        await until(lambda: site.recovery.written)
        snapshot = site.server.snapshot()
        await site.recovered()
        era = site.recovery.era
        _, stale, current = await fail_over(site)
        await site.crash_all()
        site.server.restore(snapshot)
        await site.new_controller()
        site.launch(stale)
        await asyncio.sleep(2)  # the restored announcements of the other two still look alive
        site.launch(*current)
        await site.recovered(above=era)
        await site.assert_serves(b"old", b"new")
        assert list(site.recovery.witnesses) == [0, 1, 2]


async def test_a_volume_of_another_cluster_never_overwrites_the_store(tmp_path):
    async with site_with_topic(tmp_path) as site:
        await site.crash_all()
        disks = site.made.machines.disks
        foreign = disks[0]
        disks.clear()
        site.server.restore(Snapshot(0, {}))
        await site.new_controller(has_volumes=False)
        await site.made.create_topic(TOPIC, replicas=3)
        await asyncio.gather(*map(site.three.start, range(3)))
        await site.three.in_sync(3)
        await site.three.stop(0)
        own, disks[0] = disks[0], foreign
        site.launch(0)
        await until(lambda: "another id" in site.condition("HistoriesDiverged"))
        await site.three.crash(0)
        disks[0] = own
        site.launch(0)
        await site.recovered()
        await site.assert_serves()


async def test_a_broker_whose_saved_view_is_damaged_takes_part_without_it(tmp_path):
    async with site_with_topic(tmp_path) as site:
        snapshot, _, (damaged, intact) = await fail_over(site)
        await site.crash_all()
        saved_view = dict(site.made.disk(damaged).files())[volume.STATE_FILE]
        saved_view.flip(saved_view.data.rindex(b"\n") - 1, 1)
        site.server.restore(snapshot)
        await site.new_controller()
        site.launch(0, 1, 2)
        await site.recovered()
        assert site.recovery.witnesses == (intact,)
        await site.assert_serves(b"old", b"new")
