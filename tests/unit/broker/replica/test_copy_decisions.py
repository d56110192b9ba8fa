"""How the copies of one broker share its room, and what a restart remembers of them."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from uuid import UUID

from tests.harness.doubles.sim_disk import SimDisk

from strandline_broker.replica.copy_room import DECISION_TIMEOUT_S, CopyRoom, Room, Urgency
from strandline_broker.replica.replacements import REPLACEMENTS_FILE, Replacements

GIB = 1 << 30


class Broker:
    """A `CopyRoom` with lagging partitions, which are named by their numbers."""

    def __init__(self):
        self.room = CopyRoom(lambda partition: partition.urgency, lambda: None)
        self.partitions, self.resumed = {}, []

    def add(self, index, size, urgency=Urgency.ADDED, *, is_sized=True):
        partition = SimpleNamespace(topic_id=b"t", index=index, lag=1, urgency=urgency)
        partition.log = SimpleNamespace(size_bytes=0)
        self.partitions[index] = partition
        self.room.follow(partition, lambda: self.resumed.append(index))
        if is_sized:
            [*self.room][-1].note_size(size, 0.0)

    def running(self, room, now=0.0):
        """Decide with this room, and return the partitions that may append."""
        self.room.decide(room, 0, self.room.copied_bytes, now)
        return [index for index, partition in self.partitions.items() if self.room.admit(partition, 0, now)]


def test_the_lines_lie_below_the_threshold():
    assert Room.of(free_bytes=500, total_bytes=1000, threshold_percent=85) == Room(330, 340)
    assert Room.of(free_bytes=100, total_bytes=1000, threshold_percent=85) == Room(-70, -60)
    assert Room.of(5 * GIB, 1000 * GIB, threshold_percent=100).to_start_line == 4 * GIB


def test_urgent_copies_get_room_first_and_the_shortage_covers_all_others():
    broker = Broker()
    broker.add(0, 40, Urgency.ADDED)
    broker.add(1, 50, Urgency.REPLACEMENT)
    broker.add(2, 60, Urgency.AWAITED)
    assert broker.running(Room(70, 80)) == [2]
    assert broker.room.lacking_bytes == 80
    assert broker.running(Room(110, 120)) == [1, 2]
    assert broker.running(Room(150, 160)) == [0, 1, 2]
    assert (broker.resumed, broker.room.lacking_bytes) == ([2, 1, 0], 0)


def test_a_running_copy_keeps_its_room_until_it_no_longer_fits_below_the_pause_line():
    broker = Broker()
    broker.add(0, 100)
    assert broker.running(Room(100, 110)) == [0]
    broker.add(1, 20)
    assert broker.running(Room(95, 105)) == [0]
    assert broker.running(Room(85, 95)) == [1]


def test_copies_pause_at_the_line_between_two_measurements():
    broker = Broker()
    broker.add(0, None)
    assert broker.running(Room(90, 100)) == [0]
    assert [broker.room.admit(broker.partitions[0], 50, 0.0) for _ in range(3)] == [True, True, False]


def test_a_copy_starts_if_the_volume_cannot_be_measured():
    broker = Broker()
    broker.add(0, 1000 * GIB)
    assert broker.running(None) == [0]


def test_a_copy_starts_without_a_size_if_its_leader_reports_none_in_time():
    broker = Broker()
    broker.add(0, None, is_sized=False)
    assert broker.running(Room(90, 100), now=60.0) == [], "the wait begins with the leader's first records"
    assert broker.running(Room(90, 100), now=60.0 + DECISION_TIMEOUT_S) == [0]


def test_replacements_are_stored_and_a_damaged_file_counts_as_empty():
    async def at_once(job):
        return job()

    disk, partition = SimDisk(), (UUID(int=1), 3)
    replacements = Replacements(disk)
    replacements.add(partition)
    asyncio.run(replacements.save(at_once))
    assert partition in Replacements(disk)
    disk.write_atomic(REPLACEMENTS_FILE, disk.read_bytes(REPLACEMENTS_FILE).replace(b"[3]", b"[4]"))
    assert Replacements(disk).is_settled
