"""When the copy of a reassigned partition is deleted, and which replica leads after a store backup is restored."""

import asyncio
import errno
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS, append, make_batch
from tests.harness.replica.managers import manager_of
from tests.harness.replica.support import state_of
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.former_copies import (
    GIVEN_UP_FILE,
    FormerCopies,
    decode,
    encode,
    may_delete,
)
from strandline_cluster.model import PARTITION_SET, PartitionState, derive_topic_id, new_partition_set
from strandline_cluster.stores.store import NotFound, Unavailable
from strandline_cluster.views.cache import ClusterCache

TOPIC_ID = derive_topic_id("u", "t")
KEY = (TOPIC_ID, 0)
HERE = state_of((0, 1), (1, 1), leader=0, epoch=5)
MOVED = state_of((1, 1), (2, 1), leader=1, epoch=6)


class Broker:
    """Broker 0 on a disk; `start` is its next life."""

    def __init__(self) -> None:
        self.disk = SimDisk()
        self.view: Any = ClusterCache("dev")
        self.view.fresh_since = 0.0
        self.view.store_responds = True
        self.start()

    def start(self) -> None:
        self.logs = LogManager(self.disk, ManualClock(wall_ms=NOW_MS))
        self.logs.open()
        self.former = FormerCopies(self.disk)
        # A resumed leader does not wait for its followers.
        self.manager = manager_of(
            self.logs, self.view, incarnation="next", resumable_incarnation="i", former_copies=self.former
        )

    def see(self, state: PartitionState | None) -> None:
        """Bring the replicas in line with a cluster state; None: one without the topic."""
        made = [] if state is None else [self._object(state)]
        self.view.replace(PARTITION_SET, made)
        asyncio.run(self.manager.reconcile())
        self.read(state or NotFound("t"))

    def read(self, stored: PartitionState | Exception) -> None:
        """Let the broker compare its view with a store that has this state, or fails."""
        get = AsyncMock(side_effect=[stored if isinstance(stored, Exception) else self._object(stored)])
        asyncio.run(self.manager.delete_former_replicas(Mock(get=get)))

    @staticmethod
    def _object(state: PartitionState) -> dict[str, Any]:
        return new_partition_set(
            cluster="dev", topic_id=TOPIC_ID, topic_name="t", slice_index=0, config={}, partitions=(state,)
        ).to_object()

    def write(self) -> None:
        log = self.manager.table.partition("t", 0).log
        append(log, make_batch(3), epoch=log.last_epoch)
        log.sync()

    @property
    def has_copy(self) -> bool:
        return self.disk.exists("t-0")


def broker_that_lost_its_replica() -> Broker:
    """Return a broker that led a partition with records, which others have taken over."""
    broker = Broker()
    broker.see(HERE)
    broker.write()
    broker.see(MOVED)
    return broker


@pytest.mark.parametrize(
    ("state", "may"),
    [
        (MOVED, True),
        (HERE, False),
        (replace(MOVED, isr=MOVED.isr[:1]), False),
        (replace(MOVED, adding=(2,)), False),
        (replace(MOVED, removing=(2,)), False),
        (replace(MOVED, target=(0, 1)), False),
        (replace(MOVED, leader=-1), False),
        (replace(MOVED, recovering=True), False),
        (replace(MOVED, leader_epoch=4), False),
        (replace(MOVED, leader_epoch=5), True),
    ],
    ids=[
        "moved",
        "served here",
        "not all in sync",
        "one is added",
        "one is removed",
        "comes back",
        "no leader",
        "recovering",
        "older",
        "as old",
    ],
)
def test_the_conditions_for_deleting_a_former_copy(state: PartitionState, *, may: bool) -> None:
    assert may_delete(state, 0, log_epoch=5) is may


def test_a_copy_is_deleted_when_other_replicas_have_all_of_it() -> None:
    broker = Broker()
    broker.see(HERE)
    broker.write()
    broker.see(replace(MOVED, isr=MOVED.isr[:1]))
    assert broker.has_copy, "a member is missing"
    broker.see(None)
    assert broker.has_copy, "what is absent deletes nothing"
    broker.see(MOVED)
    assert not broker.has_copy
    assert KEY in broker.former


ADDED_AGAIN = replace(HERE, leader=1, leader_epoch=6, partition_epoch=9)


def broker_that_has_closed_its_replica() -> Broker:
    broker = Broker()
    broker.see(HERE)
    broker.write()
    broker.view.replace(PARTITION_SET, [broker._object(MOVED)])
    asyncio.run(broker.manager.reconcile())
    return broker


@pytest.mark.parametrize("stored", [ADDED_AGAIN, NotFound("t"), Unavailable("timeout")])
def test_a_copy_stays_until_the_store_has_the_state_of_the_view(stored: PartitionState | Exception) -> None:
    broker = broker_that_has_closed_its_replica()
    broker.read(stored)
    assert broker.has_copy
    broker.read(MOVED)
    assert not broker.has_copy


def test_a_replica_that_returns_before_the_confirmation_keeps_its_records() -> None:
    broker = broker_that_has_closed_its_replica()
    broker.read(ADDED_AGAIN)
    broker.see(ADDED_AGAIN)
    assert broker.manager.table.partition("t", 0).log.end_offset == 3


def test_a_late_confirmation_does_not_count_for_a_second_removal() -> None:
    broker = broker_that_has_closed_its_replica()

    async def get_while_two_moves_arrive(*_: object) -> dict[str, Any]:
        for state in (ADDED_AGAIN, replace(MOVED, partition_epoch=12)):
            broker.view.replace(PARTITION_SET, [broker._object(state)])
            await broker.manager.reconcile()
        return broker._object(MOVED)

    asyncio.run(broker.manager.delete_former_replicas(Mock(get=get_while_two_moves_arrive)))
    asyncio.run(broker.manager.purge())
    assert broker.has_copy


def test_copies_left_by_an_older_version_are_deleted_too() -> None:
    broker = Broker()
    broker.see(HERE)
    broker.write()
    assert broker.logs.close()
    broker.start()
    broker.see(MOVED)
    assert not broker.has_copy


def test_a_full_disk_frees_copies_although_it_cannot_save_the_state() -> None:
    broker = Broker()
    broker.see(HERE)
    broker.write()
    broker.view.replace(PARTITION_SET, [broker._object(MOVED)])
    asyncio.run(broker.manager.purge())
    broker.read(MOVED)
    assert not broker.has_copy
    assert broker.manager.table.find("t", 0) is None


def test_a_copy_is_kept_if_its_deletion_cannot_be_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    broker = Broker()
    broker.see(HERE)
    broker.write()

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(broker.former, "_save", full)
        broker.see(MOVED)
        assert broker.has_copy
    asyncio.run(broker.manager.open_unopened())
    assert not broker.has_copy, "it is tried again"


def test_purged_topics_do_not_fill_the_tracking_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline_broker.replica.former_copies.MAX_ENTRIES", 1)
    broker = Broker()
    assert broker.former.note({(UUID(int=1), 0): 3})
    broker.view.purged_ids = frozenset({UUID(int=1)})
    broker.see(HERE)
    broker.write()
    broker.see(MOVED)
    assert not broker.has_copy


def test_copies_beyond_the_tracking_limit_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline_broker.replica.former_copies.MAX_ENTRIES", 0)
    broker = broker_that_lost_its_replica()
    assert broker.has_copy
    assert len(broker.former) == 0


@pytest.mark.parametrize("restarts", [False, True])
def test_a_partition_that_returns_starts_with_a_new_log(*, restarts: bool) -> None:
    broker = broker_that_lost_its_replica()
    if restarts:
        broker.start()
    broker.see(replace(MOVED, replicas=(0, 1, 2), adding=(0,), partition_epoch=9))
    assert broker.manager.table.partition("t", 0).leader_id == 1
    assert broker.manager.table.partition("t", 0).log.end_offset == 0
    assert KEY not in FormerCopies(broker.disk)
    broker.see(state_of((0, 1), (1, 1), leader=0, epoch=7))
    assert broker.manager.table.partition("t", 0).is_leader


@pytest.mark.parametrize("restarts", [False, True])
def test_an_empty_log_does_not_lead_by_a_state_from_a_backup(*, restarts: bool) -> None:
    broker = broker_that_lost_its_replica()
    if restarts:
        broker.start()
    broker.see(HERE)
    assert broker.manager.table.find("t", 0) is None, "that state is older than what was given up"
    assert list(broker.manager.unusable()) == []

    broker.see(replace(HERE, leader=1, leader_epoch=6))
    assert broker.manager.table.partition("t", 0).leader_id == 1, "it copies"
    broker.see(replace(HERE, leader=0, leader_epoch=7))
    assert not broker.manager.table.partition("t", 0).is_leader
    assert not broker.manager.is_about_to_lead("t", 0)
    assert list(broker.manager.unusable()) == [KEY], "the ISR keeper steps down"

    broker.see(state_of((1, 1), leader=1, epoch=8, replicas=(0, 1)))
    broker.see(replace(HERE, leader=0, leader_epoch=9))
    assert broker.manager.table.partition("t", 0).is_leader, "it was out of the ISR, and came in by copying"


def test_notes_round_trip_and_corruption_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    notes = {(UUID(int=1), 0): 5, (UUID(int=1), 7): 6, (UUID(int=2), 0): 0}
    assert decode(encode(notes)) == notes
    for damaged in (b"", b"{}", b"[]", b'{"version": 2}', b'{"version": 1, "topics": {"x": {"0": 1}}}'):
        with pytest.raises(ValueError, match=GIVEN_UP_FILE):
            decode(damaged)
    disk = SimDisk()
    disk.write_atomic(GIVEN_UP_FILE, b"")
    assert len(FormerCopies(disk)) == 0
    assert "may rely on replicas that were deleted" in caplog.text
