"""The cluster state on a broker's volume. Changes are appended, and older versions never act on stale state."""

from typing import Any
from uuid import UUID

import pytest
from tests.harness.cluster.support import partition, partition_set
from tests.virtual.sim_disk import SimDisk

from strandline_broker.server.disk_health import RESERVE_BYTES, RESERVE_FILE
from strandline_broker.server.volume import STATE_FILE, Identity, Volume
from strandline_cluster.model import PARTITION_SET
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.views.cache import ClusterCache

TOPICS = 300


def stored(topic: int, leader_epoch: int) -> dict[str, Any]:
    state = partition(1, 2, leader_epoch=leader_epoch)
    made = partition_set(state, name=f"t{topic}", topic_id=UUID(int=topic + 1))
    return made.to_object()


class Bench:
    def __init__(self) -> None:
        self.disk = SimDisk()
        self.volume = Volume(self.disk, Identity("c", 1, "v", 1), "i", None)
        self.view = ClusterCache("dev")
        self.view.replace(PARTITION_SET, [stored(topic, 0) for topic in range(TOPICS)])
        self.save()

    def save(self) -> None:
        self.volume.save_view(self.view)()

    def change(self, topic: int, leader_epoch: int) -> int:
        """Let a topic have another leader epoch, keep that, and return by how much the file grew."""
        before = len(self.disk.read_bytes(STATE_FILE))
        self.view.apply(PARTITION_SET, Event(EventType.MODIFIED, stored(topic, leader_epoch)))
        self.save()
        return len(self.disk.read_bytes(STATE_FILE)) - before

    def epochs(self) -> dict[str, int]:
        """Return the leader epochs that another start finds."""
        found = ClusterCache("dev")
        found.from_bytes(self.disk.read_bytes(STATE_FILE))
        return {part.topic_name: part.partitions[0].leader_epoch for part in found.partition_sets()}


def test_a_snapshot_that_does_not_fit_takes_no_space() -> None:
    bench = Bench()
    bench.volume._saved_version = None  # as after a failed write
    bench.disk.capacity -= bench.disk.free_bytes() - 1000
    with pytest.raises(OSError, match="No space"):
        bench.save()
    assert bench.disk.free_bytes() == 1000


def test_the_reserve_has_room_for_a_large_state() -> None:
    bench = Bench()
    bench.view.replace(PARTITION_SET, [stored(topic, 1) for topic in range(3000)])
    bench.save()
    assert len(bench.disk.read_bytes(RESERVE_FILE)) > len(bench.disk.read_bytes(STATE_FILE)) > RESERVE_BYTES


def test_a_job_saves_the_state_of_its_creation() -> None:
    bench = Bench()
    snapshot = bench.view.capture()
    bench.view.apply(PARTITION_SET, Event(EventType.MODIFIED, stored(7, 1)))
    save = bench.volume.save_view(bench.view)
    bench.view.apply(PARTITION_SET, Event(EventType.MODIFIED, stored(7, 2)))
    assert snapshot() == bench.disk.read_bytes(STATE_FILE)
    save()
    assert bench.epochs()["t7"] == 1


def test_a_change_is_appended_whatever_else_there_is() -> None:
    bench = Bench()
    whole = len(bench.disk.read_bytes(STATE_FILE))
    assert 0 < bench.change(7, 1) < 10 * whole / TOPICS
    assert bench.epochs() == {f"t{topic}": int(topic == 7) for topic in range(TOPICS)}
    for epoch in range(2, 2 * TOPICS):
        bench.change(epoch % TOPICS, epoch)
        assert len(bench.disk.read_bytes(STATE_FILE)) < 3 * whole
    wanted = {part.topic_name: part.partitions[0].leader_epoch for part in bench.view.partition_sets()}
    assert bench.epochs() == wanted


def test_a_deleted_topic_is_absent_at_the_next_start() -> None:
    bench = Bench()
    bench.view.replace(PARTITION_SET, [stored(topic, 0) for topic in range(1, TOPICS)])
    bench.save()
    assert "t0" not in bench.epochs()


def test_a_partially_written_change_is_ignored() -> None:
    bench = Bench()
    bench.change(7, 1)
    grown = bench.change(7, 2)
    data = bench.disk.read_bytes(STATE_FILE)
    for cut in (1, grown // 2, grown - 1, grown):
        bench.disk.write_atomic(STATE_FILE, data[: len(data) - cut])
        assert bench.epochs()["t7"] == 1
    damaged = bytearray(data)
    damaged[len(data) - grown - 10] ^= 1
    bench.disk.write_atomic(STATE_FILE, bytes(damaged))
    with pytest.raises(ValueError, match="damaged"):
        bench.epochs()


def test_a_failed_write_causes_a_full_rewrite() -> None:
    bench = Bench()
    bench.disk.remove(STATE_FILE)
    bench.view.replace(PARTITION_SET, [stored(topic, 1) for topic in range(TOPICS)])
    with pytest.raises(FileNotFoundError):
        bench.save()
    bench.save()
    assert set(bench.epochs().values()) == {1}
