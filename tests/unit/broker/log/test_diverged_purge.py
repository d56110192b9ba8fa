"""A purge removes the `-diverged` directories of its topic, even if it is interrupted."""

from unittest import mock
from uuid import UUID

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.log.names import PARTITION_METADATA
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.local_disk import LocalDisk

TOPIC_ID = UUID(int=7)


def test_the_next_start_completes_a_removal_that_has_already_deleted_the_topic_id(tmp_path):
    disk = LocalDisk(str(tmp_path))
    logs = LogManager(disk, SystemClock())
    logs.open()
    logs.open_or_create("orders", 0, TOPIC_ID, LogConfig())
    assert logs.directories.move_diverged(TOPIC_ID, 0)
    with mock.patch.object(
        LocalDisk, "remove_tree", lambda _, path: disk.remove(f"{path}/{PARTITION_METADATA}")
    ):
        assert logs.directories.purge(TOPIC_ID)

    restarted = LogManager(disk, SystemClock())
    restarted.open()
    assert restarted.directories.purge(TOPIC_ID)
    assert not list(tmp_path.glob("orders*"))
