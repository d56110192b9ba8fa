"""The evidence of a lost log survives every crash, and an interrupted rename is no such evidence."""

import contextlib
import errno
import itertools
import random
from collections.abc import Callable, Iterator
from uuid import UUID

import pytest
from tests.harness.log.managers import logs_by_key, offline_reasons
from tests.harness.log.old_checkpoints import remove_topic_ids
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import PowerLoss, SimDisk

from strandline_broker.log.config import LogConfig
from strandline_broker.log.directory.directories import NewLog
from strandline_broker.log.directory.startup import AssignedLog
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import hidden_log_key, log_directory
from strandline_broker.log.state.checkpoints import (
    HIGH_WATERMARKS,
    RECOVERY_POINTS,
    CorruptCheckpoint,
    encode_offsets,
    read_offset_entries,
)
from strandline_broker.seams.disk import DiskError
from strandline_protocol.errors import KafkaError

KEY = ("t", 0)
TOPIC_ID, NEXT_TOPIC_ID = UUID(int=1), UUID(int=2)
HIDDEN_KEY = hidden_log_key(*KEY, TOPIC_ID)


def start(disk: SimDisk, assigned: UUID | None = TOPIC_ID, *, hidden: UUID | None = None) -> LogManager:
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    logs.directories.recreate_missing(
        [AssignedLog(*KEY, topic_id) for topic_id in (assigned, hidden) if topic_id]
    )
    logs.catalog.check()
    return logs


def disk_with_records(*, is_hidden: bool = False, stores_ids: bool = True) -> SimDisk:
    logs = start(disk := SimDisk())
    append(logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), is_hidden), make_batch(3))
    assert logs.close({(TOPIC_ID, 0): 3})
    if not stores_ids:
        remove_topic_ids(disk)
    return disk


def crashes_during(
    work: Callable[[LogManager], object],
    *,
    is_removed: bool = False,
    was_hidden: bool = False,
    stores_ids: bool = True,
    **view: UUID | None,
) -> Iterator[SimDisk]:
    """Yield the disk after a power failure at each step of a start and `work`, and after their end."""
    for step in itertools.count(1):
        disk, is_finished = disk_with_records(is_hidden=was_hidden, stores_ids=stores_ids).kill(), False
        if is_removed:
            disk.restore({}, log_directory(*(HIDDEN_KEY if was_hidden else KEY)))

        def fail(count: int, name: str, path: str, step: int = step) -> None:
            if count == step:
                raise PowerLoss(name)

        disk.on_operation = fail
        with contextlib.suppress(PowerLoss):
            work(start(disk, **view))
            is_finished = True
        yield disk.crash(random.Random(step))
        if is_finished:
            return


def test_a_removed_directory_stays_lost_until_the_loss_is_forgotten():
    def use(logs: LogManager) -> None:
        logs.open_or_create(*KEY, TOPIC_ID, LogConfig())
        logs.close()

    for disk in crashes_during(use, is_removed=True):
        logs = start(disk)
        assert logs.catalog.losses() == {KEY: 3}
        logs.checkpoints.forget_losses([(TOPIC_ID, 0)])
        assert start(disk.crash(random.Random(0))).catalog.losses() == {}


def test_a_removed_directory_that_is_not_assigned_is_forgotten():
    disk = disk_with_records()
    disk.restore({}, "t-0")
    assert start(disk, None).catalog.losses() == {}
    assert start(disk.kill(), NEXT_TOPIC_ID).catalog.losses() == {}


def test_a_new_topic_does_not_inherit_the_loss_of_an_earlier_one():
    disk = disk_with_records()
    disk.restore({}, "t-0")
    logs = start(disk)
    logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig())
    assert KEY not in logs.catalog.losses()
    assert len(logs.catalog.losses()) == 1


@pytest.mark.parametrize(("topic_id", "hidden"), [(TOPIC_ID, True), (NEXT_TOPIC_ID, False)])
def test_an_interrupted_rename_is_no_loss(topic_id, hidden):
    for disk in crashes_during(lambda logs: logs.open_or_create(*KEY, topic_id, LogConfig(), hidden)):
        assert start(disk, topic_id).catalog.losses() == {}


VIEWS = {
    "visible": {"assigned": TOPIC_ID},
    "deleted": {"assigned": None, "hidden": TOPIC_ID},
    "recreated": {"assigned": NEXT_TOPIC_ID, "hidden": TOPIC_ID},
}


@pytest.mark.parametrize("is_removed", [True, False])
@pytest.mark.parametrize("was_hidden", [True, False])
@pytest.mark.parametrize(("at_start", "later"), list(itertools.product(VIEWS, ("visible", "deleted"))))
@pytest.mark.parametrize("stores_ids", [True, False])
def test_a_loss_follows_its_topic_through_a_deletion_and_an_undelete(
    stores_ids, is_removed, was_hidden, at_start, later
):
    is_hidden = later != "visible"

    def use(logs: LogManager) -> None:
        if not is_hidden:
            logs.directories.create([NewLog(*KEY, TOPIC_ID, tiered=False)])
        logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), is_hidden)

    for disk in crashes_during(
        use, is_removed=is_removed, was_hidden=was_hidden, stores_ids=stores_ids, **VIEWS[at_start]
    ):
        logs = start(disk, **VIEWS[later])
        use(logs)
        if is_removed:
            assert logs.catalog.losses().get(HIDDEN_KEY if is_hidden else KEY) == 3
        else:
            assert logs.catalog.losses() == {}


def test_an_emptied_directory_stays_lost_when_its_topic_is_deleted():
    disk = disk_with_records()
    for name in disk.listdir("t-0"):
        disk.remove(f"t-0/{name}")
    for seed in range(2):
        logs = start(disk, **VIEWS["deleted"])
        logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
        assert logs.catalog.losses()[HIDDEN_KEY] == 3
        disk = disk.crash(random.Random(seed))


def test_the_removed_logs_of_two_topics_with_one_name_are_both_lost():
    disk = disk_with_records(is_hidden=True)
    logs = start(disk, **VIEWS["recreated"])
    append(logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig()), make_batch(2))
    assert logs.close({(NEXT_TOPIC_ID, 0): 2})
    for key in (KEY, HIDDEN_KEY):
        disk.restore({}, log_directory(*key))
    assert start(disk, **VIEWS["recreated"]).catalog.losses() == {KEY: 2, HIDDEN_KEY: 3}


def test_a_diverged_log_is_either_in_place_or_lost_and_is_purged_with_its_topic():
    for disk in crashes_during(lambda logs: logs.directories.move_diverged(TOPIC_ID, 0)):
        logs = start(disk)
        is_moved = any(name.endswith("-diverged") for name in disk.listdir(""))
        assert logs.open_or_create(*KEY, TOPIC_ID, LogConfig()).end_offset == (0 if is_moved else 3)
        assert (KEY in logs.catalog.losses()) == is_moved
        assert logs.directories.purge(TOPIC_ID)
        assert not [name for name in disk.listdir("") if name.startswith("t-0")]


def disk_with_an_older_log(*, stores_ids: bool = True) -> SimDisk:
    """Return a disk whose log has reached offset 5, and was then restored from a copy that ends at 3."""
    disk = disk_with_records()
    backup = disk.backup("t-0")
    logs = start(disk)
    append(logs_by_key(logs)[KEY], make_batch(2))
    assert logs.close({(TOPIC_ID, 0): 5})
    disk.restore(backup, "t-0")
    if not stores_ids:
        remove_topic_ids(disk)
    return disk


def test_a_lost_log_stays_lost_if_it_cannot_be_moved_as_diverged():
    logs = start(disk := disk_with_an_older_log())

    def fail(_count: int, name: str, path: str) -> None:
        if name == "rename" and "t-0" in path and "/" not in path:
            raise DiskError(errno.EIO, "the rename has failed")

    disk.on_operation = fail
    with pytest.raises(DiskError, match="the rename has failed"):
        logs.directories.move_diverged(TOPIC_ID, 0)
    assert start(disk.kill()).catalog.losses() == {KEY: 5}


def test_a_loss_in_checkpoints_without_ids_survives_a_crash_right_after_a_rename():
    disk = disk_with_an_older_log(stores_ids=False)
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()  # `start` would add the ids with a checkpoint.
    logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    assert start(disk.kill(), **VIEWS["deleted"]).catalog.losses() == {HIDDEN_KEY: 5}


@pytest.mark.parametrize("has_grown", [True, False])
def test_a_directory_from_before_a_cleaning_is_cleaned_again(has_grown):
    disk = disk_with_records()
    backup = disk.backup("t-0")
    logs = start(disk)
    log = logs_by_key(logs)[KEY]
    if has_grown:
        append(log, make_batch(1))
    log.compaction.prepare_cleaning(3, 0, lambda: False)
    logs.checkpoints.note_cleaned(log, 3, log.sync_round)
    assert logs.close()
    assert start(disk).catalog.cleaned_offsets()[KEY] == 3
    disk.restore(backup, "t-0")
    assert start(disk).catalog.cleaned_offsets()[KEY] == 0


@pytest.mark.parametrize("at_start", VIEWS)
def test_an_emptied_directory_stays_lost_when_its_name_is_reused(at_start):
    disk = disk_with_records()
    for name in disk.listdir("t-0"):
        disk.remove(f"t-0/{name}")
    logs = start(disk, **VIEWS[at_start])
    logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig())
    logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    assert logs.catalog.losses().get(HIDDEN_KEY) == 3


@pytest.mark.parametrize("is_name_reused", [True, False])
def test_a_deleted_topics_log_replaces_a_half_created_hidden_directory(is_name_reused):
    disk = SimDisk()
    disk.makedirs(log_directory(*HIDDEN_KEY))
    logs = start(disk)
    append(logs.open_or_create(*KEY, TOPIC_ID, LogConfig()), make_batch(3))
    if is_name_reused:
        logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig())
    assert logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True).end_offset == 3


def test_a_lost_log_stays_lost_if_it_is_renamed_while_offline():
    disk = disk_with_records()
    disk.restore({}, "t-0")
    start(disk)
    disk = disk.kill()
    disk.fail_next("create", errno.ENOSPC, path_part="t-0/")
    logs = start(disk)
    assert KEY in offline_reasons(logs)
    logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    assert start(disk.kill(), **VIEWS["deleted"]).catalog.losses() == {HIDDEN_KEY: 3}


def test_a_directory_that_is_replaced_by_an_earlier_topics_is_lost():
    disk = disk_with_records()
    backup = disk.backup("t-0")
    logs = start(disk)
    assert logs.directories.purge(TOPIC_ID)
    append(logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig()), make_batch(2))
    assert logs.close()
    disk.restore(backup, "t-0")
    logs = start(disk, NEXT_TOPIC_ID)
    assert logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig()).end_offset == 0
    assert logs.catalog.losses() == {KEY: 2}


def test_a_renamed_log_keeps_its_high_watermark_without_another_checkpoint():
    disk = disk_with_records()
    start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    assert start(disk.kill(), **VIEWS["deleted"]).catalog.high_watermark((TOPIC_ID, 0)) == 3


def test_a_renamed_log_with_a_corrupt_topic_id_is_not_replaced_by_an_empty_one():
    disk = disk_with_records()
    start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    disk.write_atomic(f"{log_directory(*HIDDEN_KEY)}/partition.metadata", b"corrupt")
    logs = start(disk.kill(), **VIEWS["deleted"])
    assert (set(offline_reasons(logs)), logs.catalog.losses()) == ({HIDDEN_KEY}, {})


@pytest.mark.parametrize("stores_ids", [True, False])
@pytest.mark.parametrize("leaves_directory", [True, False])
def test_a_directory_that_an_administrator_has_moved_aside_is_lost(stores_ids, leaves_directory):
    disk = disk_with_records(stores_ids=stores_ids)
    disk.rename("t-0", "saved-t-0")
    if leaves_directory:
        disk.makedirs("t-0")
    assert start(disk).catalog.losses() == {KEY: 3}


@pytest.mark.parametrize("stores_ids", [True, False])
@pytest.mark.parametrize("was_hidden", [True, False])
@pytest.mark.parametrize("is_corrupt", [True, False])
def test_a_log_without_a_readable_id_stays_offline_instead_of_being_renamed(
    stores_ids, was_hidden, is_corrupt
):
    disk = disk_with_records(is_hidden=was_hidden, stores_ids=stores_ids)
    path = f"{log_directory(*(HIDDEN_KEY if was_hidden else KEY))}/partition.metadata"
    metadata = disk.read_bytes(path)
    disk.remove(path)
    if is_corrupt:
        disk.write_atomic(path, b"corrupt")
    logs = start(disk)
    assert logs.directories.create([NewLog(*KEY, TOPIC_ID, tiered=False)]) == []
    with pytest.raises(CorruptCheckpoint if is_corrupt else KafkaError):
        logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), not was_hidden)
    disk.write_atomic(path, metadata)
    assert logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), not was_hidden).end_offset == 3


def test_a_read_error_after_an_undelete_creates_no_second_log():
    disk = disk_with_records(is_hidden=True)
    start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig())
    disk = disk.kill()
    disk.fail_next("pread", errno.EIO, path_part="partition.metadata")
    assert start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True).end_offset == 3


@pytest.mark.parametrize("is_removed", [True, False])
@pytest.mark.parametrize("is_offline", [True, False])
def test_a_read_error_after_an_undelete_neither_hides_nor_invents_a_loss(is_removed, is_offline):
    disk = disk_with_records(is_hidden=True)
    if is_removed:
        disk.restore({}, log_directory(*HIDDEN_KEY))
    start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig())
    disk = disk.kill()
    disk.fail_next("pread", errno.EIO, path_part="partition.metadata")
    if is_offline:
        disk.fail_next("listdir", errno.EIO, path_part="t-0")
    assert bool(offline_reasons(start(disk))) == is_offline
    assert start(disk.kill()).catalog.losses() == ({KEY: 3} if is_removed else {})


@pytest.mark.parametrize("is_removed", [True, False])
@pytest.mark.parametrize("restarts", [True, False])
def test_an_id_that_is_unreadable_for_a_whole_start_after_an_undelete_hides_no_loss(is_removed, restarts):
    disk = disk_with_records(is_hidden=True)
    if is_removed:
        disk.restore({}, log_directory(*HIDDEN_KEY))
    start(disk).open_or_create(*KEY, TOPIC_ID, LogConfig())
    disk = disk.kill()
    for _ in range(2):
        disk.fail_next("pread", errno.EIO, path_part="partition.metadata")
    logs = start(disk)
    assert offline_reasons(logs)
    if restarts:
        logs = start(disk.kill())
    assert logs.open_or_create(*KEY, TOPIC_ID, LogConfig()).end_offset == (0 if is_removed else 3)
    assert logs.catalog.is_lost((TOPIC_ID, 0)) == is_removed


def test_the_entries_of_a_removed_duplicate_and_negative_offsets_are_no_losses():
    disk = disk_with_records()
    offsets = {KEY: 3, HIDDEN_KEY: 6, ("other", 0): -1}
    disk.write_atomic(RECOVERY_POINTS, encode_offsets(offsets, {KEY: TOPIC_ID, HIDDEN_KEY: TOPIC_ID}))
    assert start(disk).catalog.losses() == {}


def test_the_next_checkpoint_adds_the_ids():
    disk = disk_with_records(stores_ids=False)
    start(disk).checkpoints.capture().write()
    for name in (RECOVERY_POINTS, HIGH_WATERMARKS):
        assert read_offset_entries(disk, name).topic_ids == {KEY: TOPIC_ID}


def test_no_checkpoint_can_come_between_a_loss_and_its_rename():
    disk = disk_with_records(stores_ids=False)
    disk.restore({}, "t-0")
    logs = start(disk)

    def checkpoint_as_another_thread(count: int, name: str, path: str) -> None:
        if name == "rename" and "/" not in path and not logs.checkpoints.lock.locked():
            logs.checkpoints.capture().write()

    disk.on_operation = checkpoint_as_another_thread
    logs.open_or_create(*KEY, TOPIC_ID, LogConfig(), hidden=True)
    assert start(disk.kill(), **VIEWS["deleted"]).catalog.losses() == {HIDDEN_KEY: 3}


def test_a_new_topic_does_not_adopt_an_offloaded_log_without_an_id():
    logs = start(disk := disk_with_records())
    logs_by_key(logs)[KEY].start_tiering()
    logs_by_key(logs)[KEY].reset_to(100, [(4, 0)])
    assert logs.close()
    disk.remove("t-0/partition.metadata")
    with pytest.raises(KafkaError, match="move the directory off the volume"):
        start(disk, **VIEWS["recreated"]).open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig())


def test_a_log_with_a_corrupt_id_is_purged_only_with_the_topic_of_its_checkpoint_entry():
    disk = disk_with_records()
    disk.write_atomic("t-0/partition.metadata", b"corrupt")
    logs = start(disk)
    assert "move the directory off the volume" in offline_reasons(logs)[KEY]
    assert logs.directories.held([TOPIC_ID, NEXT_TOPIC_ID]) == [TOPIC_ID]
    assert logs.directories.purge(NEXT_TOPIC_ID)
    assert disk.exists("t-0")
    assert logs.directories.purge(TOPIC_ID)
    assert logs.open_or_create(*KEY, NEXT_TOPIC_ID, LogConfig()).end_offset == 0
    assert logs.catalog.losses() == {}


def checkpoint_writes_of_an_undelete(partition_count: int) -> int:
    logs = start(disk := SimDisk())
    keys = [("t", partition) for partition in range(partition_count)]
    for key in keys:
        append(logs.open_or_create(*key, TOPIC_ID, LogConfig()), make_batch(3))
    logs.checkpoints.capture({(TOPIC_ID, partition): 3 for _, partition in keys}).write()
    for key in keys:
        logs.open_or_create(*key, TOPIC_ID, LogConfig(), hidden=True)

    paths = []
    disk.on_operation = lambda count, name, path: paths.append(path)
    for key in keys:
        assert logs.open_or_create(*key, TOPIC_ID, LogConfig()).end_offset == 3
    return sum(RECOVERY_POINTS in path for path in paths)


def test_an_undelete_does_not_write_the_checkpoints_for_each_partition():
    assert checkpoint_writes_of_an_undelete(20) == checkpoint_writes_of_an_undelete(2) > 0
