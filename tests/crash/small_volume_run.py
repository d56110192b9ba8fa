"""Write five times the size of a small volume through it: `python -m tests.crash.small_volume_run --brokers 3`. Needs root.

Brokers run under `strandline dev` with the disk thresholds of Kubernetes. The bucket is a directory outside their volumes.
Topics have 20 partitions, a replica on every broker, and otherwise the default settings.

1. A first cluster measures the upload rate. It writes a backlog while uploads are switched off, and times its upload.
2. A second cluster runs on one tmpfs per broker. librdkafka writes at half the upload rate, and never retries. Meanwhile an
   idle topic holds one record in each partition.

Freeing a volume takes a few seconds at any rate, so each volume holds 15 s of writes unless `--volume-mb` is given.
The exit status is 1 if a record is rejected or the idle topic gets an object before the upload deadline. It is 2 if
the machine is too slow to produce at nine tenths of the intended rate.
"""

import argparse
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewTopic
from tests.real.dev_cluster import DevCluster

from strandline_tiered.formats.keys import SegmentName, parse_key

PARTITIONS = 20
VOLUMES_WRITTEN = 5
RECORD = os.urandom(100_000)
THRESHOLDS = ("tiering_disk_throttle_percent=85", "tiering_disk_refuse_percent=95")
VOLUME_S = 15
MIN_RATE_SHARE = 0.9
MIN_VOLUME_BYTES = 128_000_000
BACKLOG_BYTES = 256_000_000
UPLOAD_DEADLINE_S = 600
TIMEOUT_S = 120
_MB = 1_000_000
_QUIET = {"log_level": 0}


class Verdict(IntEnum):
    """The result of a run, and its exit status."""

    PASSED = 0
    FAILED = 1
    INCONCLUSIVE = 2


@dataclass(slots=True)
class Writes:
    """What a producer has observed."""

    acknowledged_bytes: int = 0
    rejected_records: int = 0
    throttled_responses: int = 0
    seconds: float = 0.0
    peak_usage: float = 0.0
    """The highest share of any volume that was used."""

    def note_delivery(self, error: KafkaError | None, _: Message) -> None:
        if error is None:
            self.acknowledged_bytes += len(RECORD)
        else:
            self.rejected_records += 1

    def note_throttle(self, _: object) -> None:
        self.throttled_responses += 1


def write(
    bootstrap: str, topic: str, records: int, bytes_per_s: float = float("inf"), volumes: Sequence[Path] = ()
) -> Writes:
    """Produce to all partitions in turn at a steady rate, and sample the usage of the volumes."""
    writes = Writes()
    settings = {"bootstrap.servers": bootstrap, "retries": 0, **_QUIET, "throttle_cb": writes.note_throttle}
    producer = Producer({**settings, "queue.buffering.max.kbytes": 32_000})
    producer.list_topics(topic, timeout=TIMEOUT_S)
    started = time.monotonic()
    for number in range(records):
        time.sleep(max(started + number * len(RECORD) / bytes_per_s - time.monotonic(), 0))
        while len(producer) * len(RECORD) > 30 * _MB:
            producer.poll(0.01)
        producer.produce(topic, RECORD, partition=number % PARTITIONS, on_delivery=writes.note_delivery)
        producer.poll(0)
        for usage in map(shutil.disk_usage, volumes):
            writes.peak_usage = max(writes.peak_usage, usage.used / usage.total)
    writes.rejected_records += producer.flush(TIMEOUT_S)
    writes.seconds = time.monotonic() - started
    return writes


def create_topic(
    admin: AdminClient, name: str, brokers: int, config: Mapping[str, str] | None = None
) -> None:
    """Create a topic, and wait until every broker serves its partitions."""
    admin.create_topics([NewTopic(name, PARTITIONS, brokers, config=dict(config or {}))])[name].result(
        TIMEOUT_S
    )
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        partitions = admin.list_topics(name, timeout=TIMEOUT_S).topics[name].partitions.values()
        time.sleep(1)
        if (
            sum(partition.leader >= 0 and len(partition.isrs) == brokers for partition in partitions)
            == PARTITIONS
        ):
            return
    raise TimeoutError(f"{name} has no leaders")


def object_sizes(bucket: Path, topic: str, *, only_segments: bool) -> list[int]:
    """Return the sizes of a topic's objects."""
    sizes = []
    for directory, _, names in os.walk(bucket):
        for path in (Path(directory, name) for name in names):
            key = path.relative_to(bucket).as_posix()
            parsed = parse_key(key)
            if (
                parsed is not None
                and topic in key
                and (isinstance(parsed.name, SegmentName) or not only_segments)
            ):
                with contextlib.suppress(FileNotFoundError):  # a newer manifest has replaced this one
                    sizes.append(path.stat().st_size)
    return sizes


def report(line: str) -> None:
    print(line, flush=True)  # noqa: T201 - the result of the run


def dev_cluster(directory: Path, brokers: int) -> DevCluster:
    options = [word for setting in THRESHOLDS for word in ("--config", setting)]
    return DevCluster(directory, brokers=brokers, options=tuple(options), internal_partitions=1)


def measure_upload_rate(directory: Path, brokers: int, backlog_bytes: int) -> float:
    """Return the bytes per second at which the cluster uploads a backlog, from the request to the last object."""
    with DevCluster(directory, brokers=brokers, internal_partitions=1) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **_QUIET})
        create_topic(admin, "backlog", brokers, {"remote.log.copy.disable": "true"})
        written_bytes = write(cluster.bootstrap, "backlog", backlog_bytes // len(RECORD)).acknowledged_bytes
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
            for name, value in (("remote.log.copy.disable", "false"), ("segment.ms", "1"))
        ]
        resource = ConfigResource("topic", "backlog", incremental_configs=entries)
        admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)
        started = time.monotonic()
        while sum(object_sizes(directory / "bucket", "backlog", only_segments=True)) < written_bytes:
            if time.monotonic() > started + TIMEOUT_S:
                raise TimeoutError("the backlog was not uploaded")
            time.sleep(0.05)
        return written_bytes / (time.monotonic() - started)


@contextlib.contextmanager
def tmpfs(path: Path, size_bytes: int) -> Iterator[Path]:
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(path)], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def write_through_volumes(directory: Path, brokers: int, volume_bytes: int, bytes_per_s: float) -> Verdict:
    """Run the second cluster, and print its results."""
    bucket = directory / "bucket"
    with contextlib.ExitStack() as stack:
        volumes = [
            stack.enter_context(tmpfs(directory / f"broker-{broker_id}", volume_bytes))
            for broker_id in range(brokers)
        ]
        bootstrap = stack.enter_context(dev_cluster(directory, brokers)).bootstrap
        admin = AdminClient({"bootstrap.servers": bootstrap, **_QUIET})
        create_topic(admin, "idle-topic", brokers)
        create_topic(admin, "busy-topic", brokers)
        idle_writes = write(bootstrap, "idle-topic", PARTITIONS)
        time.sleep(2)  # each leader writes its first manifest
        idle_before = len(object_sizes(bucket, "idle-topic", only_segments=False))
        writes = write(
            bootstrap, "busy-topic", VOLUMES_WRITTEN * volume_bytes // len(RECORD), bytes_per_s, volumes
        )
        idle_after = len(object_sizes(bucket, "idle-topic", only_segments=False))
        idle_segments = len(object_sizes(bucket, "idle-topic", only_segments=True))
        segments = object_sizes(bucket, "busy-topic", only_segments=True)
    written_mb = writes.acknowledged_bytes / _MB
    report(f"written: {written_mb:.0f} MB in {writes.seconds:.0f} s ({written_mb / writes.seconds:.1f} MB/s)")
    report(f"rejected records: {writes.rejected_records}; throttled responses: {writes.throttled_responses}")
    report(f"highest usage of a volume: {writes.peak_usage:.0%}")
    if segments:
        per_gb, smallest_mb = len(segments) / sum(segments) * 1000 * _MB, min(segments) / _MB
        report(
            f"segment objects: {len(segments)}, or {per_gb:.0f} per GB; the smallest has {smallest_mb:.1f} MB"
        )
    report(
        f"objects of the idle topic: {idle_before} before and {idle_after} after; {idle_segments} are segments"
    )
    is_idle_topic_quiet = idle_after <= idle_before or writes.seconds > UPLOAD_DEADLINE_S - 10
    if writes.rejected_records or idle_writes.rejected_records or not is_idle_topic_quiet:
        return Verdict.FAILED
    rate_share = writes.acknowledged_bytes / writes.seconds / bytes_per_s
    report(f"the producer reached {rate_share:.0%} of the intended {bytes_per_s / _MB:.1f} MB/s")
    return Verdict.PASSED if rate_share >= MIN_RATE_SHARE else Verdict.INCONCLUSIVE


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--brokers", type=int, choices=(1, 3), default=1)
    parser.add_argument("--volume-mb", type=int, help="the size of each volume")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("mounting a tmpfs needs root")
    brokers = arguments.brokers
    with tempfile.TemporaryDirectory(prefix="strandline-upload-rate-") as directory:
        upload_rate = measure_upload_rate(Path(directory), brokers, BACKLOG_BYTES)
    volume_bytes = max(round(VOLUME_S * upload_rate / 2), MIN_VOLUME_BYTES)
    if arguments.volume_mb is not None:
        volume_bytes = arguments.volume_mb * _MB
    report(f"brokers: {brokers}; partitions: {PARTITIONS}; each volume: {volume_bytes / _MB:.0f} MB")
    report(f"upload rate: {upload_rate / _MB:.1f} MB/s")
    with tempfile.TemporaryDirectory(prefix="strandline-small-volume-") as directory:
        verdict = write_through_volumes(Path(directory), brokers, volume_bytes, upload_rate / 2)
    report(verdict.name)
    return verdict


if __name__ == "__main__":
    sys.exit(main())
