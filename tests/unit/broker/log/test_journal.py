"""What the journal costs, its limits, and what a start makes of a ring or token that a crash cannot explain."""

import errno

import pytest
from tests.harness.log.journal_bench import (
    RING_PAGES,
    Bench,
    rings_on,
    tokens_on,
    topic_id,
    without_unsynced_bytes,
)
from tests.harness.log.managers import logs_by_key, offline_reasons
from tests.harness.log.support import NOW_MS
from tests.virtual.sim_disk import DEFAULT_CAPACITY_BYTES, SimFile

from strandline_broker.log.disk.flusher import MAX_PARALLEL_SYNCS
from strandline_broker.log.disk.sync_latency import SyncLatency
from strandline_broker.log.journal.layout import DAMAGED_RING, GROUP_HEADER_BYTES, PAGE_BYTES
from strandline_broker.log.journal.tokens import (
    MAX_COPIED_BYTES,
    MAX_ENTRY_BYTES,
    MAX_TOKEN_CHANGES,
    REVOKE_IDLE_AFTER_S,
    SETTLE_AFTER_BYTES,
    SETTLE_AFTER_S,
)
from strandline_broker.seams.local_disk import LocalDisk
from strandline_protocol.errors import KafkaError

KEY = ("a", 0)
SEGMENT = "a-0/00000000000000000000.log"


def record_syncs(disk):
    paths = []
    disk.on_operation = lambda _, name, path: paths.append(path) if name == "datasync" else None
    return paths


def many_logs(count, pages=1024, **options):
    bench = Bench(**options).start_journal(pages)
    return bench, [bench.journaled_log(f"t{number}") for number in range(count)]


def request_all(bench, logs, size=300):
    for log in logs:
        bench.append(log, size)
        log.sync_soon()


def crashed():
    """Return a volume whose log "a" has the offsets 2 to 4 only in the pages 1 to 3 of the ring."""
    bench = Bench().start_journal()
    bench.write(bench.open("without-token"))
    bench.write(bench.journaled_log("a"), 2)
    return without_unsynced_bytes(bench.disk), bench.promises


def ring_inode(disk):
    return dict(disk.files())[rings_on(disk)[0]]


class TestCost:
    def test_one_sync_serves_all_logs(self):
        bench, logs = many_logs(40)
        synced = record_syncs(bench.disk)
        request_all(bench, logs)
        bench.jobs.run()
        assert synced == rings_on(bench.disk)
        assert {log.synced_end for log in logs} == {4}

    def test_a_group_does_not_wait_for_a_direct_sync_and_neither_hides_the_others_stall(self):
        bench, (large, small) = many_logs(2)
        request_all(bench, [large], MAX_ENTRY_BYTES)
        direct = bench.jobs.take_thread_jobs()
        (direct_token,) = bench.flusher.awaited()
        bench.write(small)
        assert (large.synced_end, small.synced_end) == (3, 4)
        assert bench.flusher.awaited() == [direct_token]

        request_all(bench, [small])
        bench.jobs.take_thread_jobs()
        (group_token,) = set(bench.flusher.awaited()) - {direct_token}
        bench.jobs.thread_jobs += direct
        bench.jobs.run()
        assert bench.flusher.awaited() == [group_token]

    def test_settling_is_evenly_paced_and_ends_in_time(self):
        bench, _ = many_logs(40)
        synced = record_syncs(bench.disk)
        bench.journal.advance(SETTLE_AFTER_S / 4)
        assert len(bench.jobs.thread_jobs) == 4
        bench.jobs.run()
        assert len(synced) == 10
        bench.journal.advance(SETTLE_AFTER_S)
        bench.jobs.run()
        assert len(synced) == 40
        assert not bench.journal.has_unsettled_entries

    def test_a_busy_log_is_settled_by_size_and_a_quiet_one_keeps_its_turn(self):
        bench, (_, busy) = many_logs(2)
        synced = record_syncs(bench.disk)
        bench.write(busy, 7, SETTLE_AFTER_BYTES // 8)
        assert set(synced) == set(rings_on(bench.disk))
        bench.write(busy, 10, SETTLE_AFTER_BYTES // 8)
        assert [path for path in synced if path.endswith(".log")] == 2 * ["t1-0/00000000000000000000.log"]

    def test_a_token_survives_a_roll_but_not_idleness(self):
        bench, (log,) = many_logs(1)
        (token,) = tokens_on(bench.disk)
        bench.roll(log)
        assert not bench.journal.has_unsettled_entries
        bench.journal.revoke_idle()
        bench.write(log)
        assert (tokens_on(bench.disk), bench.flusher.journaled_syncs) == ([token], 2)
        bench.journal.advance(REVOKE_IDLE_AFTER_S)
        bench.journal.revoke_idle()
        bench.jobs.run()
        assert not tokens_on(bench.disk)

    @pytest.mark.parametrize(("sync_s", "threads"), [(0.0001, 1), (0.001, MAX_PARALLEL_SYNCS)])
    def test_direct_syncs_run_in_parallel_only_on_a_slow_volume(self, sync_s, threads):
        bench = Bench()

        def take_time(*_):
            bench.jobs.now_s += sync_s

        bench.disk.on_operation = take_time
        logs = [bench.journaled_log(f"t{number}") for number in range(40)]
        request_all(bench, logs)
        assert len(bench.jobs.thread_jobs) == threads
        bench.jobs.run()
        assert {log.synced_end for log in logs} == {4}

    @pytest.mark.parametrize(("count", "is_worth_a_ring"), [(2, False), (12, True)])
    def test_many_quick_syncs_in_a_row_make_a_slow_group(self, count, is_worth_a_ring):
        bench = Bench()
        logs = [bench.open(f"t{number}") for number in range(count)]

        def take_time(_, name, __):
            bench.jobs.now_s += 0.0001 if name == "datasync" else 0

        bench.disk.on_operation = take_time
        for _ in range(30):
            request_all(bench, logs)
            bench.jobs.run()
        assert (bench.flusher.latency.is_high, bench.flusher.group_latency.is_high) == (
            False,
            is_worth_a_ring,
        )

    def test_the_writes_of_a_group_start_before_its_first_sync(self, monkeypatch):
        bench = Bench()
        logs = [bench.open(f"t{number}") for number in range(4)]
        for log in logs:
            bench.write(log)
        calls = record_syncs(bench.disk)
        monkeypatch.setattr(SimFile, "start_writing", lambda _: calls.append("start"))
        request_all(bench, logs)
        bench.jobs.run()
        assert calls[-6:] == ["start"] * 3 + [f"t{number}-0/{0:020}.log" for number in (1, 2, 3)]

    def test_a_few_long_syncs_do_not_make_a_volume_slow(self):
        latency = SyncLatency()
        for duration_s in [0.0001, 0.0001, 0.05] * 100:
            latency.record(duration_s)
            assert not latency.is_high


class TestLimits:
    def test_few_grants_and_revocations_wait_for_threads(self):
        bench, logs = many_logs(40)
        bench.flusher.retire_journal()
        assert len(bench.jobs.thread_jobs) == MAX_TOKEN_CHANGES
        bench.jobs.run()
        assert not tokens_on(bench.disk)
        bench.start_journal()
        for log in logs:
            log.request_token(bench.journal)
        assert len(bench.jobs.thread_jobs) == MAX_TOKEN_CHANGES
        logs[-1].revoke_token()
        bench.jobs.run()
        assert len(tokens_on(bench.disk)) == len(bench.journal.tokens) == 39

    def test_a_full_ring_does_not_look_like_a_stalled_disk(self):
        bench, (failed, other) = many_logs(2, RING_PAGES)
        failed.fail("test")
        bench.write(other, RING_PAGES)
        request_all(bench, [other])
        awaited = set(bench.flusher.awaited())
        bench.jobs.run()
        request_all(bench, [other])
        assert awaited.isdisjoint(bench.flusher.awaited())

    def test_a_log_that_cannot_open_for_another_reason_holds_no_ring(self):
        disk, _ = crashed()
        disk.write_atomic("a-0/partition.metadata", b"garbage")
        logs = Bench(disk).logs
        logs.rings.delete_unused()
        assert (set(offline_reasons(logs)), rings_on(disk)) == ({KEY}, [])

    def test_copies_are_limited_while_the_ring_stalls(self):
        bench, logs = many_logs(150)
        request_all(bench, logs, 60_000)
        assert MAX_COPIED_BYTES - MAX_ENTRY_BYTES < bench.journal.copied_bytes <= MAX_COPIED_BYTES
        bench.jobs.run()
        assert bench.journal.copied_bytes == 0
        assert {log.synced_end for log in logs} == {4}

    def test_unsettled_files_stay_within_the_limit_on_open_files(self, tmp_path):
        bench, _ = many_logs(20, pages=64, disk=LocalDisk(tmp_path), max_open_files=8)
        assert bench.flusher.journaled_syncs == 5
        assert bench.disk.open_files <= 8 + 1
        assert bench.stop()

    def test_a_failed_log_blocks_its_ring_until_its_replay(self):
        bench, (failed, other) = many_logs(2, RING_PAGES)
        failed.fail("test")
        assert not bench.journal.is_blocked
        bench.write(other, RING_PAGES)
        assert bench.journal.is_blocked
        bench.flusher.retire_journal()
        bench.jobs.run()
        assert not bench.logs.rings.unused_ids
        bench.reopen_failed()
        assert bench.logs.rings.unused_ids == {bench.journal.ring.id}

    def test_a_deleted_log_holds_the_tail_until_its_deletion_is_durable(self):
        bench, _ = many_logs(1)
        held = []
        bench.disk.on_operation = lambda _, name, __: (
            name == "sync_dir" and held.append(bench.journal.has_unsettled_entries)
        )
        bench.logs.directories.purge(topic_id("t0"))
        assert set(held) == {True}
        assert not bench.journal.has_unsettled_entries

    @pytest.mark.parametrize("is_name_reused", [False, True])
    def test_a_deletion_whose_sync_fails_is_completed_by_the_next_attempt(self, is_name_reused):
        bench, _ = many_logs(1)
        bench.disk.fail_next("sync_dir", errno.EIO, times=100)
        assert not bench.logs.directories.purge(topic_id("t0"))
        assert not bench.logs.directories.delete([])
        assert bench.journal.has_unsettled_entries
        bench.disk.clear_faults()
        if is_name_reused:
            bench.journaled_log("t0")
        assert bench.logs.directories.delete([])
        bench.jobs.run()
        assert list(bench.journal.tokens) == (["t0-0"] if is_name_reused else [])
        assert not any(name.endswith("-delete") for name in bench.disk.listdir(""))

    def test_a_token_that_does_not_fit_is_tried_again(self):
        bench = Bench().start_journal()
        bench.disk.fail_next("create", errno.ENOSPC, path_part=".journal")
        log = bench.journaled_log("a")
        assert (log.failed, log.synced_end, bench.flusher.journaled_syncs) == ("", 3, 0)
        bench.journal.revoke_idle()
        bench.jobs.run()
        bench.write(log, 2)
        assert bench.flusher.journaled_syncs == 1

    def test_the_logs_of_a_failed_group_are_synced_directly(self):
        bench, (log,) = many_logs(1)
        bench.disk.fail_next("datasync", errno.EIO, path_part="journal-")
        bench.write(log)
        bench.logs.rings.delete_unused()
        assert (log.failed, log.synced_end, rings_on(bench.disk)) == ("", 4, [])
        bench.promises.check(Bench(without_unsynced_bytes(bench.disk)).logs)


class TestLoss:
    @pytest.mark.parametrize(
        "harm",
        [
            lambda disk: disk.remove(rings_on(disk)[0]),
            lambda disk: ring_inode(disk).truncate(3 * PAGE_BYTES),
            lambda disk: ring_inode(disk).write(0, bytes(RING_PAGES * PAGE_BYTES)),
            lambda disk: disk.open(SEGMENT).truncate(0),
            lambda disk: disk.open("a-0/00000000000000ff.1.journal", create=True),
        ],
        ids=["missing ring", "short ring", "zeroed ring", "short segment", "two tokens"],
    )
    def test_a_loss_is_found_at_every_start_until_it_is_recorded(self, harm):
        disk, _ = crashed()
        harm(disk)
        for _ in range(2):
            logs = Bench(disk).logs
            assert set(logs.catalog.losses()) == {KEY}
            assert not tokens_on(disk)
            disk = without_unsynced_bytes(disk)
        Bench(disk).logs.checkpoints.forget_losses([(topic_id("a"), 0)])
        assert not Bench(without_unsynced_bytes(disk)).logs.catalog.losses()

    def test_the_token_stays_if_the_loss_cannot_be_recorded(self):
        disk, _ = crashed()
        disk.remove(rings_on(disk)[0])
        disk.fail_next("rename", errno.EIO, path_part="recovery-point")
        with pytest.raises(OSError, match="recovery-point"):
            Bench(disk)
        assert set(Bench(without_unsynced_bytes(disk)).logs.catalog.losses()) == {KEY}

    def test_any_damaged_byte_of_a_needed_group_is_a_loss_and_the_ring_is_kept(self):
        for position in range(GROUP_HEADER_BYTES + 30):
            disk, _ = crashed()
            ring_inode(disk).flip(2 * PAGE_BYTES + position)
            logs = Bench(disk).logs
            assert (set(logs.catalog.losses()), logs_by_key(logs).get(KEY).end_offset) == ({KEY}, 3)
            logs.rings.delete_unused()
            assert disk.exists(DAMAGED_RING)

    @pytest.mark.parametrize(("page", "is_needed"), [(0, False), (2, True), (3, True), (4, True), (5, False)])
    def test_an_unreadable_page_matters_only_if_the_replay_may_need_it(self, monkeypatch, page, is_needed):
        disk, promises = crashed()
        read = SimFile.pread

        def read_with_bad_sector(file, length, offset):
            if file.path.startswith("journal-") and offset <= page * PAGE_BYTES < offset + length:
                raise OSError(errno.EIO, "bad sector")
            return read(file, length, offset)

        with monkeypatch.context() as patch:
            patch.setattr(SimFile, "pread", read_with_bad_sector)
            assert bool(offline_reasons(Bench(disk).logs)) == is_needed
        promises.check(Bench(disk.kill()).logs)

    def test_a_page_that_changes_after_the_scan_is_never_applied(self):
        bench, (log, other) = many_logs(2, RING_PAGES)
        bench.write(other, RING_PAGES)
        bench.disk.fail_next("datasync", errno.EIO, path_part="journal-")
        bench.disk.fail_next("datasync", errno.EIO, path_part="t0-0/", times=2)  # also fails the first replay
        bench.write(log)
        with pytest.raises(KafkaError):
            bench.reopen_failed()
        ring = ring_inode(bench.disk)
        ring.data[:] = ring.durable
        with pytest.raises(KafkaError, match="has changed"):
            bench.reopen_failed()
        bench.reopen_failed()
        bench.promises.check(bench.logs)

    def test_damage_below_the_tail_is_harmless(self):
        for position in range(GROUP_HEADER_BYTES):
            disk, promises = crashed()
            ring_inode(disk).flip(position)
            promises.check(Bench(disk).logs)

    def test_a_failed_replay_deletes_nothing_and_says_what_to_do(self):
        disk, promises = crashed()
        before = disk.backup()
        disk.capacity -= disk.free_bytes()
        bench = Bench(disk)
        bench.logs.rings.delete_unused()
        assert "keep it and expand the volume" in offline_reasons(bench.logs)[KEY]
        assert before.items() <= disk.backup().items()
        assert bench.logs.rings.take_replay_error().errno == errno.ENOSPC
        disk.capacity = DEFAULT_CAPACITY_BYTES
        for name in ("a", "without-token"):
            bench.open(name)
        promises.check(bench.logs)
        assert bench.logs.rings.take_replay_error() is None

    def test_a_running_broker_does_not_reopen_a_log_from_a_damaged_ring(self):
        bench, (log,) = many_logs(1)
        bench.write(log)
        ring_inode(bench.disk).flip(PAGE_BYTES + 100)
        log.fail("test")
        with pytest.raises(KafkaError, match="restart the broker"):
            log.reopen(NOW_MS)
        assert tokens_on(bench.disk)

    @pytest.mark.parametrize("is_ring_deleted", [False, True])
    def test_a_restored_directory_with_a_revoked_token_is_an_old_copy(self, is_ring_deleted):
        bench = Bench().start_journal()
        log = bench.journaled_log("a")
        backup = bench.disk.backup("a-0")
        log.revoke_token()
        bench.write(log, 3)
        bench.logs.checkpoints.capture().write()
        if is_ring_deleted:
            assert bench.stop()
        bench.disk.restore(backup, "a-0")
        logs = Bench(bench.disk.kill()).logs
        assert (logs.catalog.losses(), logs_by_key(logs).get(KEY).end_offset) == ({KEY: 6}, 3)

    def test_a_failed_log_is_replayed_before_it_is_kept_as_diverged(self):
        bench = Bench().start_journal()
        log = bench.journaled_log("a")
        records = bench.disk.read_bytes(SEGMENT)
        log.fail("test")
        name = bench.logs.directories.move_diverged(topic_id("a"), 0)
        assert without_unsynced_bytes(bench.disk).read_bytes(SEGMENT.replace("a-0", name)) == records
