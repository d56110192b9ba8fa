import asyncio
import errno
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import patch
from uuid import UUID

import pytest
from tests.harness.log.managers import logs_by_key, offline_reasons, upkeep_of
from tests.harness.log.support import NOW_MS, FailingDisk, append, make_batch, offsets
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.log.config import LogConfig
from strandline_broker.log.directory.directories import NewLog
from strandline_broker.log.disk.flusher import MAX_PARALLEL_SYNCS, Flusher
from strandline_broker.log.disk.shared_sync import sync_together
from strandline_broker.log.log import Log
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import file_name, log_directory, parse_log_directory, split_name
from strandline_broker.log.state.checkpoints import (
    CorruptCheckpoint,
    decode_partition_metadata,
    encode_offsets,
    encode_partition_metadata,
    encode_single_offset,
    read_offsets,
)
from strandline_broker.log.state.checksums import verified
from strandline_broker.log.state.epochs import LeaderEpochs
from strandline_broker.seams.disk import DiskError
from strandline_broker.server.volume import Identity, load
from strandline_protocol.errors import ErrorCode, IdentityError, KafkaError

T1, T2 = UUID(int=1), UUID(int=2)


def manager(disk: FailingDisk | SimDisk) -> LogManager:
    found = LogManager(disk, ManualClock())
    found.open()
    return found


class TestManager:
    def test_logs_may_come_and_go_while_others_look_at_them(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        for index in range(3):
            logs.open_or_create("a", index, T1, LogConfig())
        seen = []
        for log in logs:
            # As the thread does that opens the logs of new topics.
            logs.open_or_create("b", len(seen), T2, LogConfig())
            seen.append(log.directory)
        logs_left = iter(logs)
        next(logs_left)
        logs.directories.purge(T2)
        assert len(list(logs_left)) == 5
        assert seen == ["a-0", "a-1", "a-2"]

    def test_new_logs_are_made_and_synced_together(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        logs.open_or_create("there", 0, T1, LogConfig())
        disk.synced.clear()
        logs.directories.create(
            [NewLog("there", 0, T1, tiered=False), *(NewLog("new", i, T2, tiered=True) for i in range(9))]
        )
        assert len(disk.synced) == 9 * 4, "each file once, and none of the log that was there"
        disk.synced.clear()
        for index in range(9):
            log = logs.open_or_create("new", index, T2, LogConfig())
            assert log.start_tiering().log_start == log.end_offset == 0
            append(log, make_batch(1))
        assert not disk.synced
        assert logs.catalog.id_in_directory(("new", 8)) == T2

    def test_many_new_logs_are_durable_after_one_sync_each(self) -> None:
        disk = SimDisk()
        logs = manager(disk)
        operations = []
        disk.on_operation = lambda _count, name, _path: operations.append(name)
        logs.directories.create([NewLog("a", index, T1, tiered=True) for index in range(64)])
        assert (operations.count("datasync"), operations.count("sync_dir")) == (64, 1)
        paths = [f"a-{index}/{name}" for index in range(64) for name in disk.listdir(f"a-{index}")]
        contents = list(map(disk.read_bytes, paths))
        assert len(paths) == 64 * 4
        assert list(map(disk.crash(random.Random(1), torn=True).read_bytes, paths)) == contents

    @pytest.mark.parametrize("operation", ["sync_all", "datasync"])
    def test_many_new_logs_get_no_names_if_a_sync_fails(self, operation: str) -> None:
        disk = SimDisk()
        logs = manager(disk)
        disk.fail_next(operation, errno.EIO)
        with pytest.raises(DiskError):
            logs.directories.create([NewLog("a", index, T1, tiered=True) for index in range(64)])
        assert not [name for name in disk.listdir("") if name.startswith("a-")]

    def test_opening_a_new_log_reads_only_the_files_that_exist(self) -> None:
        disk = SimDisk()
        logs = manager(disk)
        logs.directories.create([NewLog("a", 0, T1, tiered=True)])
        with patch.object(SimDisk, "read_bytes", wraps=disk.read_bytes) as read_bytes:
            logs.open_or_create("a", 0, T1, LogConfig())
        assert read_bytes.call_count == 3

    @pytest.mark.parametrize("operation", ["create", "append", "datasync", "rename", "sync_dir"])
    def test_logs_that_could_not_be_made_are_made_one_by_one(self, operation: str) -> None:
        disk = SimDisk()
        logs = manager(disk)
        disk.fail_next(operation, errno.ENOSPC, skip=1)
        with pytest.raises(DiskError):
            logs.directories.create([NewLog("a", index, T1, tiered=False) for index in range(3)])
        for index in range(3):
            log = logs.open_or_create("a", index, T1, LogConfig())
            append(log, make_batch(1))
            log.sync()
        assert not [name for name in disk.listdir("") if name.endswith("-delete")]
        found = manager(disk.crash(random.Random(1)))
        assert [log.end_offset for log in found] == [1, 1, 1]

    @pytest.mark.parametrize("seed", range(20))
    def test_a_power_failure_leaves_new_logs_whole_or_none(self, seed: int) -> None:
        rng = random.Random(seed)
        disk = SimDisk()
        logs = manager(disk)
        left = rng.randrange(40)

        def stop(count: int, name: str, path: str) -> None:
            nonlocal left
            left -= 1
            if left < 0:
                raise PowerLoss(f"{count} {name} {path}")

        disk.on_operation = stop
        with suppress(PowerLoss):
            logs.directories.create([NewLog("a", index, T1, tiered=True) for index in range(3)])
        after = disk.crash(rng, torn=True)
        found = manager(after)
        assert not offline_reasons(found)
        assert {found.catalog.id_in_directory(key) for key in logs_by_key(found)} <= {T1}
        for index in range(3):
            assert found.open_or_create("a", index, T1, LogConfig()).start_tiering().log_start == 0
        assert sorted(name for name in after.listdir("") if "-" in name) == ["a-0", "a-1", "a-2"]

    def test_all_logs_together_remember_a_bounded_number_of_producers(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        counts = {"few": 10, "many": 300, "more": 500}
        for name, count in counts.items():
            producers = logs.open_or_create(name, 0, T1, LogConfig()).producers
            for number in range(2):
                producers.note(1, 0, number, 0, number, NOW_MS)  # at work
            for producer_id in range(2, count + 1):
                producers.note(producer_id, 0, 0, 0, producer_id, NOW_MS)
            producers.settle()
        upkeep_of(logs).evict_excess_producers(1000)
        assert [len(log.producers) for log in logs] == [10, 300, 500]
        for most in (600, 200):
            upkeep_of(logs).evict_excess_producers(most)
            assert sum(len(log.producers) for log in logs) <= most
            assert len(next(iter(logs)).producers) == 10, "those with the most forget first"
        assert all(log.producers.get(1) is not None for log in logs)

    def test_a_clean_stop_and_start(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        assert not logs.clean_start
        for index in range(3):
            append(logs.open_or_create("a-b.c", index, T1, LogConfig()), make_batch(index + 1))
        assert logs.close({(T1, 2): 2})
        assert disk.exists(".kafka_cleanshutdown")
        again = manager(disk)
        assert again.clean_start
        assert not disk.exists(".kafka_cleanshutdown")
        assert [log.end_offset for log in again] == [1, 2, 3]
        assert again.catalog.high_watermark((T1, 2)) == 2
        assert again.catalog.id_in_directory(("a-b.c", 0)) == T1
        header, count, topic_id, *entries = verified(
            disk.read_bytes("recovery-point-offset-checkpoint")
        ).splitlines()
        assert (header, count, entries) == (b"0", b"4", [b"a-b.c 0 1", b"a-b.c 1 2", b"a-b.c 2 3"])
        assert topic_id.startswith(b"@")

    def test_logs_may_be_closed_in_shares(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        for index in range(3):
            append(logs.open_or_create("t", index, T1, LogConfig()), make_batch(index + 1))
        first, *others = tuple(logs)
        assert logs.close_logs([first])
        assert logs.close(closed=logs.close_logs(others))
        again = manager(disk)
        assert again.clean_start
        broken, *others = tuple(again)
        broken.fail("by the test")
        assert not again.close(closed=again.close_logs([broken]) and again.close_logs(others))
        assert not manager(disk).clean_start

    def test_an_unclean_start_recovers_from_the_recovery_point(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        append(log, make_batch(5))
        log.sync()
        logs.checkpoints.capture({(T1, 0): 4}).write()
        append(log, make_batch(5))
        again = manager(disk)
        assert not again.clean_start
        (found,) = again
        assert (found.recovery.recovery_point, found.end_offset, found.synced_end) == (5, 10, 10)
        assert again.catalog.high_watermark((T1, 0)) == 4
        assert again.catalog.losses() == {}

    def test_lost_bytes_below_the_recovery_point_are_reported(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        append(log, make_batch(5))
        log.sync()
        logs.checkpoints.capture().write()
        disk.open(log.segments[0].path).truncate(10)
        again = manager(disk)
        assert list(again.catalog.losses()) == [("t", 0)]

    def test_a_broken_log_harms_no_other(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        logs.open_or_create("a", 0, T1, LogConfig())
        logs.open_or_create("b", 0, T2, LogConfig())
        disk.remove("a-0/partition.metadata")
        disk.open("a-0/partition.metadata", create=True).append([b"nonsense"])
        again = manager(disk)
        assert [log.directory for log in again] == ["b-0"]
        with pytest.raises(CorruptCheckpoint):
            again.open_or_create("a", 0, T1, LogConfig())
        assert not again.close()
        assert not disk.exists(".kafka_cleanshutdown")

    def test_a_topic_of_another_id_is_moved_aside_and_purged_by_id(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        append(logs.open_or_create("t", 0, T1, LogConfig()), make_batch(5))
        log = logs.open_or_create("t", 0, T2, LogConfig())
        assert log.end_offset == 0
        append(log, make_batch(1))
        assert logs.directories.held([T1])
        again = manager(disk)
        assert again.directories.held([T1])
        log = logs_by_key(again).get(("t", 0))
        assert (log.end_offset, log.recovery.recovery_point) == (1, 0)
        again.directories.purge(T1)
        assert not again.directories.held([T1])
        assert [name for name in disk.listdir("") if name.startswith("t-")] == ["t-0"]

    def test_a_deleted_log_leaves_nothing_to_its_successor(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        append(log, make_batch(5))
        log.advance_start(3)
        log.sync()
        logs.checkpoints.capture({(T1, 0): 5}).write()
        logs.directories.purge(T1)
        with pytest.raises(KafkaError):
            log.stage(memoryview(make_batch()), 0, NOW_MS)
        for _ in range(2):
            log = logs.open_or_create("t", 0, T2, LogConfig())
            assert (log.start_offset, log.end_offset, logs.catalog.high_watermark((T2, 0))) == (0, 0, 0)
            logs = manager(disk)
        assert not any(name.endswith("-delete") for name in disk.listdir(""))

    @pytest.mark.parametrize("topic", ["t", "a.b-1." + 243 * "x"])
    def test_a_log_comes_back_whole_when_its_topic_has_its_name_again(
        self, disk: FailingDisk, topic: str
    ) -> None:
        logs = manager(disk)
        for index in (0, 99999):
            append(logs.open_or_create(topic, index, T1, LogConfig()), make_batch(5 + index % 2))
            append(logs.open_or_create(topic, index, T2, LogConfig()), make_batch(1))
        for _ in range(2):
            assert offsets(logs.open_or_create(topic, 0, T1, LogConfig())) == [(0, 4)]
            assert offsets(logs.open_or_create(topic, 99999, T1, LogConfig())) == [(0, 5)]
            assert logs.directories.held([T2]), "the newer topic waits aside now"
            assert logs.close()
            logs = manager(disk)
        assert logs.directories.purge(T2)
        assert not logs.directories.held([T2])
        left = [name for name in disk.listdir("") if not name.endswith(("checkpoint", "shutdown"))]
        assert left == [log_directory(topic, 0), log_directory(topic, 99999)]
        assert logs.directories.purge(T1)
        assert all(name.endswith("checkpoint") for name in disk.listdir(""))

    def test_what_cannot_be_deleted_harms_no_other_log_and_is_tried_again(
        self, disk: FailingDisk, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        logs = manager(disk)
        for index in range(3):
            append(logs.open_or_create("t", index, T1, LogConfig()), make_batch(5))
        rename = FailingDisk.rename

        def refuse(self: FailingDisk, source: str, target: str) -> None:
            if source == "t-1":
                raise DiskError(errno.EACCES, "somebody else's", source)
            rename(self, source, target)

        monkeypatch.setattr(FailingDisk, "rename", refuse)
        assert not logs.directories.purge(T1)
        assert logs.directories.held([T1])
        assert [name for name in disk.listdir("") if name.startswith("t-")] == ["t-1"]
        monkeypatch.undo()
        assert logs.directories.purge(T1)
        assert not logs.directories.held([T1])

    def test_deleting_makes_room_on_a_full_disk_and_leaves_nothing_to_successors(
        self, disk: FailingDisk, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        append(log, make_batch(5))
        log.sync()
        logs.checkpoints.capture({(T1, 0): 5}).write()

        def refuse(self: FailingDisk, path: str, data: bytes) -> None:
            raise DiskError(errno.ENOSPC, "full", path)

        monkeypatch.setattr(FailingDisk, "write_atomic", refuse)
        assert logs.directories.purge(T1)
        assert not [name for name in disk.listdir("") if name.startswith("t-")]
        with pytest.raises(DiskError):
            logs.open_or_create("t", 0, T2, LogConfig())
        monkeypatch.undo()
        log = logs.open_or_create("t", 0, T2, LogConfig())
        append(log, make_batch(1))
        (log,) = manager(disk)
        assert (log.end_offset, log.recovery.recovery_point) == (1, 0)

    def test_what_was_being_deleted_goes_at_the_next_start(self, disk: FailingDisk) -> None:
        disk.makedirs("t-0.00000000000000010000000000000001-delete")
        manager(disk)
        assert disk.listdir("") == []

    def test_set_aside_keeps_the_data(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        append(logs.open_or_create("t", 0, T1, LogConfig()), make_batch(5))
        logs.set_aside((T1, 0))
        assert logs_by_key(logs).get(("t", 0)) is None
        assert logs.directories.held([T1])
        assert offsets(logs.open_or_create("t", 0, T1, LogConfig())) == [(0, 4)]

    def test_records_without_a_topic_id_are_not_adopted(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        append(logs.open_or_create("t", 0, T1, LogConfig()), make_batch(5))
        disk.remove("t-0/partition.metadata")
        again = manager(disk)
        with pytest.raises(KafkaError) as caught:
            again.open_or_create("t", 0, T1, LogConfig())
        assert caught.value.code is ErrorCode.INCONSISTENT_TOPIC_ID

    def test_a_checkpoint_captured_before_a_truncation_does_not_undo_it(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        append(log, make_batch(1), make_batch(1), make_batch(1))
        log.sync()
        stale = logs.checkpoints.capture()
        log.truncate_to(1)
        stale.write()
        assert read_offsets(disk, "recovery-point-offset-checkpoint") == {("t", 0): 1}

    def test_only_checkpoints_that_change_are_written(self, disk: FailingDisk, monkeypatch) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        logs.checkpoints.capture({(T1, 0): 0}).write()
        written, write = [], disk.write_atomic

        def fail_after_writing(path: str, data: bytes) -> None:
            write(path, data)
            raise DiskError(errno.EIO, "the folder cannot be synced", path)

        monkeypatch.setattr(FailingDisk, "write_atomic", staticmethod(fail_after_writing))
        with pytest.raises(DiskError):
            logs.checkpoints.capture({(T1, 0): 1}).write()
        monkeypatch.setattr(
            FailingDisk, "write_atomic", lambda _, *args: (written.append(args[0]), write(*args))
        )
        for _ in range(2):
            logs.checkpoints.capture({(T1, 0): log.end_offset}).write()
        assert written == ["replication-offset-checkpoint"]
        assert read_offsets(disk, written[0]) == {}
        logs.open_or_create("empty", 0, T2, LogConfig())
        written.clear()
        logs.checkpoints.capture({(T2, 0): 0}).write()
        assert written == []

    def test_sweep_applies_retention_and_names_what_wants_a_sync(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig(segment_bytes=200, retention_ms=1000))
        idle = logs.open_or_create("u", 0, T2, LogConfig())
        append(log, make_batch(size=90, producer=(1, 0, 0)))
        append(log, make_batch(size=90))
        assert upkeep_of(logs).sweep(NOW_MS, lambda log: log.end_offset) == [log]
        log.sync()
        upkeep_of(logs).sweep(NOW_MS + 10**9, lambda log: log.end_offset)
        assert log.start_offset == 2
        assert log.producers.get(1) is None
        assert not idle.wants_sync

    def test_a_dynamic_config_reaches_an_open_log(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        log = logs.open_or_create("t", 0, T1, LogConfig())
        assert logs.open_or_create("t", 0, T1, LogConfig(max_message_bytes=70)) is log
        with pytest.raises(KafkaError):
            log.stage(memoryview(make_batch()), 0, NOW_MS)

    def test_many_logs_need_few_files(self, disk: FailingDisk) -> None:
        logs = manager(disk)
        for index in range(60):
            logs.open_or_create("t", index, T1, LogConfig()).assign_epoch_start(1)
        logs.close()
        again = LogManager(disk, ManualClock(), max_open_files=20)
        again.open()
        assert len(logs_by_key(again)) == 60
        assert len(again.files) <= 20
        assert all(segment._file is None for log in again for segment in log.segments)


def test_names() -> None:
    assert file_name(170210, ".log") == "00000000000000170210.log"
    assert split_name("00000000000000170210.log") == (170210, ".log")
    assert split_name("00000000000000000000.log.deleted") == (0, ".log.deleted")
    assert split_name("170210.log") == (-1, "")
    assert split_name("0000000000000000001x.log") == (-1, "")
    assert parse_log_directory(log_directory("my-topic.x_1", 12)) == ("my-topic.x_1", 12)
    for name in ("t", "t-", "-1", "t-1.abc-delete", "meta.json", "t-x"):
        assert parse_log_directory(name) is None


def test_checkpoint_files_are_read_back_or_rejected(disk: FailingDisk) -> None:
    offsets = {("a b".replace(" ", "-"), 0): 5, ("z", 10): 1 << 60}
    disk.write_atomic("c", encode_offsets(offsets))
    assert read_offsets(disk, "c") == offsets
    assert read_offsets(disk, "missing") == {}
    for text in (b"1\n0\n", b"0\n2\na 0 1\n", b"0\nx\n", b"0\n1\na 0\n", b"\xff", b"0\n1\na 0 x\n"):
        disk.write_atomic("c", text)
        with pytest.raises(CorruptCheckpoint):
            read_offsets(disk, "c")


def test_partition_metadata() -> None:
    text = encode_partition_metadata(UUID("7b2f0f7c-5e4e-4a57-9c9f-3f7b8f2d1c11"))
    assert text.startswith(b"version: 0\ntopic_id: ")
    assert decode_partition_metadata(text) == UUID("7b2f0f7c-5e4e-4a57-9c9f-3f7b8f2d1c11")
    with pytest.raises(CorruptCheckpoint):
        decode_partition_metadata(b"version: 0\n")


class TestEpochs:
    def test_end_offsets(self) -> None:
        epochs = LeaderEpochs([(2, 10), (5, 20), (7, 30)])
        assert [epochs.end_offset(epoch, 40) for epoch in (-1, 0, 2, 3, 5, 6, 7, 8)] == [
            (-1, -1),
            (0, 10),
            (2, 20),
            (2, 20),
            (5, 30),
            (5, 30),
            (7, 40),
            (-1, -1),
        ]
        assert [epochs.epoch_of(offset) for offset in (9, 10, 19, 20, 35)] == [-1, 2, 2, 5, 7]

    def test_newer_information_wins(self) -> None:
        epochs = LeaderEpochs([(2, 10), (5, 20), (7, 30)])
        epochs.assign(8, 20)
        assert epochs.entries == [(2, 10), (8, 20)]
        epochs.assign(8, 25)
        epochs.assign(-1, 30)
        assert epochs.entries == [(2, 10), (8, 20)]
        epochs.assign(3, 5)
        assert epochs.entries == [(3, 5)]

    def test_truncation_from_both_ends(self) -> None:
        epochs = LeaderEpochs([(2, 10), (5, 20), (7, 30)])
        epochs.truncate_from_start(5)
        assert not epochs.dirty
        epochs.truncate_from_start(25)
        assert epochs.entries == [(5, 25), (7, 30)]
        epochs.truncate_from_end(31)
        assert epochs.entries == [(5, 25), (7, 30)]
        epochs.truncate_from_end(30)
        assert (epochs.entries, epochs.latest_epoch, epochs.dirty) == ([(5, 25)], 5, True)
        epochs.truncate_from_end(0)
        assert (epochs.entries, epochs.latest_epoch) == ([], -1)


class TestIdentity:
    def test_first_start_and_restart(self, disk: FailingDisk) -> None:
        first, new = Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(1), boot_id="b1")
        assert new
        again, new = Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(2), boot_id="b2")
        assert (again, new) == (first, False)
        assert load(disk) == first
        assert 1 <= first.generation < 1 << 53

    @pytest.mark.parametrize(("cluster", "broker"), [("other", 3), ("c", 4)])
    def test_another_identity_is_refused(self, disk: FailingDisk, cluster: str, broker: int) -> None:
        Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(1))
        with pytest.raises(IdentityError, match="belongs to broker 3 of cluster c"):
            Identity.open(disk, cluster_id=cluster, broker_id=broker, rng=random.Random(1))

    def test_data_without_an_identity_is_refused(self, disk: FailingDisk) -> None:
        disk.makedirs("lost+found")
        disk.makedirs("t-0")
        with pytest.raises(IdentityError, match="t-0"):
            Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(1))
        disk.remove_tree("t-0")
        assert Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(1))[1]

    @pytest.mark.parametrize(
        "content", [b"", b"{}", b"[]", b'{"version": 9}', b'{"version": 1, "cluster_id": "c"}']
    )
    def test_an_unreadable_identity_is_refused(self, disk: FailingDisk, content: bytes) -> None:
        disk.open("meta.json", create=True).append([content])
        with pytest.raises(IdentityError):
            Identity.open(disk, cluster_id="c", broker_id=3, rng=random.Random(1))

    @pytest.mark.parametrize(
        ("boot", "clean", "replicated", "renewed"),
        [
            ("b1", True, True, False),
            ("b1", False, True, False),
            ("b2", False, True, True),
            ("", False, True, True),
            ("b2", True, True, False),
            ("b2", False, False, False),
        ],
    )
    def test_generation(self, boot: str, *, clean: bool, replicated: bool, renewed: bool) -> None:
        identity = Identity("c", 1, "v", 77, "b1")
        after = identity.after_start(random.Random(1), boot_id=boot, clean=clean, replicated=replicated)
        assert (after.generation != 77) is renewed
        assert after.boot_id == boot


class TestFlusher:
    @pytest.fixture(autouse=True)
    def on_a_quick_disk(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("strandline_broker.log.disk.flusher._SLOW_SYNC_S", float("inf"))

    async def _run(
        self, disk: FailingDisk, *, fail: bool
    ) -> tuple[list[list[str]], list[str], list[Log], int]:
        loop = asyncio.get_running_loop()
        logs = [Log.open(disk, f"t-{index}", LogConfig(), now_ms=NOW_MS, clean=False) for index in range(3)]
        synced: list[list[str]] = []
        failed: list[str] = []
        with ThreadPoolExecutor(1) as executor:
            flusher = Flusher(
                loop,
                executor,
                on_synced=lambda done: synced.append([log.directory for log in done]),
                on_failed=lambda log: failed.append(log.directory),
            )
            append(logs[0], make_batch())
            flusher.request(logs[0])
            for log in logs:
                append(log, make_batch())
                flusher.request(log)
            disk.fail_sync = fail
            await asyncio.wait_for(flusher.drain(), 10)
        return synced, failed, logs, flusher.groups

    def test_what_comes_during_a_sync_forms_the_next_group(self, disk: FailingDisk) -> None:
        synced, failed, logs, groups = run_with_virtual_threads(self._run(disk, fail=False))
        assert synced == [["t-0"], ["t-0", "t-1", "t-2"]]
        assert failed == []
        assert groups == 2
        assert [log.synced_end for log in logs] == [2, 1, 1]

    def test_a_failed_sync_reaches_the_callback_and_is_not_repeated(self, disk: FailingDisk) -> None:
        synced, failed, logs, _ = run_with_virtual_threads(self._run(disk, fail=True))
        assert set(failed) == {"t-0", "t-1", "t-2"}
        assert [log.synced_end for log in logs] == [len(synced), 0, 0]
        assert all(log.failed for log in logs)

    def test_on_a_slow_disk_a_log_does_not_wait_for_others(
        self, disk: FailingDisk, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The syncs of t-0 block until the other logs are synced. Those run in parallel, so they end in any order."""
        monkeypatch.setattr("strandline_broker.log.disk.flusher._SLOW_SYNC_S", -1.0)
        held, go_on = threading.Event(), threading.Event()

        async def scenario() -> None:
            logs = [
                Log.open(disk, f"t-{index}", LogConfig(), now_ms=NOW_MS, clean=False) for index in range(3)
            ]
            synced: list[str] = []
            with ThreadPoolExecutor(MAX_PARALLEL_SYNCS) as executor:
                flusher = Flusher(
                    asyncio.get_running_loop(),
                    executor,
                    on_synced=lambda done: synced.extend(log.directory for log in done),
                    on_failed=lambda log: pytest.fail(log.directory),
                )
                append(logs[1], make_batch())
                flusher.request(logs[1])
                await flusher.drain()
                disk.before_sync = hold
                try:
                    for log in (logs[0], logs[0], logs[1], logs[2]):
                        append(log, make_batch())
                        flusher.request(log)
                        await asyncio.to_thread(held.wait, 10)
                    async with asyncio.timeout(10):
                        while sorted(synced) != ["t-1", "t-1", "t-2"]:
                            await asyncio.sleep(0.001)
                    assert logs[0].synced_end == 0
                finally:
                    go_on.set()
                await flusher.drain()
            assert [log.synced_end for log in logs] == [2, 2, 1]
            assert synced[3:] == ["t-0", "t-0"], "the second sync of t-0 waits for the first"

        def hold(path: str) -> None:
            if path.startswith("t-0/"):
                held.set()
                assert go_on.wait(10)

        asyncio.run(scenario())  # `hold` needs a real thread to block


def test_appends_stay_paused_until_the_last_overlapping_pause_ends(disk: FailingDisk) -> None:
    logs = LogManager(disk, ManualClock())
    logs.open()
    log = logs.open_or_create("topic", 0, UUID(int=1), LogConfig())
    with logs.appends_paused():
        with logs.appends_paused():
            pass
        with pytest.raises(KafkaError, match="waiting for the disk"):
            append(log, make_batch())
    append(log, make_batch())
    assert logs.close()


def test_many_new_epochs_are_synced_in_the_room_for_a_few() -> None:
    disk = SimDisk()
    logs = manager(disk)
    for index in range(20):
        log = logs.open_or_create("topic", index, T1, LogConfig())
        log.assign_epoch_start(1)
        log.sync()
        log.assign_epoch_start(2)
    disk.capacity -= disk.free_bytes() - 3 * len(disk.read_bytes("topic-0/leader-epoch-checkpoint"))
    works = [log.begin_sync() for log in logs]
    sync_together(disk, works)
    assert [work.error for work in works] == [None] * 20


def test_a_deletion_on_a_full_disk_leaves_the_log_online() -> None:
    def sync(log: Log) -> None:
        with suppress(DiskError):
            log.sync()

    disk = SimDisk()
    logs = manager(disk)
    log = logs.open_or_create("topic", 0, T1, LogConfig())
    append(log, make_batch())
    log.sync()
    log.request_sync = sync
    # Only the new log start fits.
    disk.capacity -= disk.free_bytes() - len(encode_single_offset(1))
    with logs.appends_paused():
        log.advance_start(1)
    assert (log.start_offset, log.failed) == (1, "")
    assert log.wants_sync, "the next sweep writes the leader epochs"
