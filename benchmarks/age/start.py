"""Times a broker's start with recovery on a simulated cloud volume, of which the kernel has cached nothing.

The segments are written as files, because a broker would need hours to seal that many.
"""

import struct
import time
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.real import slow_volume
from tests.real.clients.load import LoadError
from tests.real.dev_cluster import DevCluster

from strandline_broker.log import producers
from strandline_broker.log.manager import CLEAN_SHUTDOWN
from strandline_broker.log.state import checkpoints
from strandline_protocol.batch import Record, build_batch

TOPIC = "aged"


class Shape(NamedTuple):
    """The logs of a volume. Each batch has one record."""

    name: str
    logs: int
    segments_per_log: int
    batches_per_segment: int
    value_bytes: int


SHAPES = (
    Shape("50,000 small segments in 333 logs", 333, 150, 1, 200),
    Shape("1 GB of active segments with batches of 16 KB", 10, 1, 6250, 16_000),
)


def measure(directory: Path) -> None:
    """Print the time until the broker has acknowledged a record in every partition. Raises LoadError."""
    for number, shape in enumerate(SHAPES):
        cluster = DevCluster(directory / str(number))
        cluster.start_timeout_s = 600
        volume = cluster.data_dir / "broker-0" / "data"
        with slow_volume.mount(directory / f"{number}.img", volume, size_bytes=10 << 30) as device:
            with cluster:
                admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
                topic = NewTopic(TOPIC, shape.logs, 1, config={"remote.storage.enable": "false"})
                admin.create_topics([topic])[TOPIC].result()
                _append_to_all(cluster, shape.logs, expected_offset=0)
            end_offset = _add_segments(volume, shape)
            (volume / CLEAN_SHUTDOWN).unlink()
            slow_volume.remount(volume)
            device.is_started = True
            began, reads_before = time.monotonic(), device.reads
            with cluster:
                _append_to_all(cluster, shape.logs, end_offset)
                print(f"{shape.name}: {time.monotonic() - began:.0f} s, {device.reads - reads_before} reads")
                device.is_started = False


def _append_to_all(cluster: DevCluster, partitions: int, expected_offset: int) -> None:
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    offsets = []
    for index in range(partitions):
        producer.produce(
            TOPIC, b"", partition=index, on_delivery=lambda _, sent: offsets.append(sent.offset())
        )
    producer.flush(120)
    if offsets != [expected_offset] * partitions:
        raise LoadError(
            f"{len(offsets)} logs end at {set(offsets)}, but {partitions} should at {expected_offset}"
        )


def _add_segments(volume: Path, shape: Shape) -> int:
    """Add the segments after each log's first record, and return the end offset. Logs take turns, as under a broker."""
    now_ms = time.time_ns() // 1_000_000
    records = [Record(timestamp=now_ms, value=bytes(shape.value_bytes))]
    end_offset = 1 + shape.segments_per_log * shape.batches_per_segment
    for base in range(1, end_offset, shape.batches_per_segment):
        offsets = range(base, base + shape.batches_per_segment)
        files = {
            "log": b"".join(build_batch(records, base_offset=offset, leader_epoch=0) for offset in offsets),
            "index": b"",
            "timeindex": struct.pack(">qI", now_ms, 0),
        }
        if end_offset - base <= producers.SNAPSHOTS_KEPT * shape.batches_per_segment:
            files["snapshot"] = producers.encode(())
        for index in range(shape.logs):
            for suffix, content in files.items():
                (volume / f"{TOPIC}-{index}" / f"{base:020d}.{suffix}").write_bytes(content)
    ends = {(TOPIC, index): end_offset for index in range(shape.logs)}
    for name in (checkpoints.RECOVERY_POINTS, checkpoints.HIGH_WATERMARKS):
        (volume / name).write_bytes(checkpoints.encode_offsets(ends))
    return end_offset
