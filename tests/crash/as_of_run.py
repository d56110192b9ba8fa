"""Restore an emptied bucket to earlier times: `make restore-as-of`.

Three brokers run the bank of `point_load` beside a compacted topic, and a leader is killed. Then a wrong retention applies,
and every current object is deleted. Each restore to a random time before the mistake must return the last point that was
stored by then, with whole transactions and matching group offsets. The exit status is 1 otherwise.
"""

import argparse
import math
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple
from uuid import UUID, uuid4

import botocore.session
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
)
from tests.crash import point_load
from tests.crash.kill_load import CLIENT
from tests.crash.point_run import BROKERS, cluster_in, say
from tests.crash.restore_run import restore
from tests.real.dev_cluster import DevCluster

from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.restore_point import decode_point

INTERVAL_S = 4
PHASE_S = 15
TABLE = "table"
KEYS = 10
_COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "segment.ms": "1000"}


class Bucket:
    """A new bucket with versioning. It is read without the code under test."""

    def __init__(self) -> None:
        self._name, endpoint = f"as-of-{uuid4().hex}", os.environ["AWS_ENDPOINT_URL_S3"]
        self.url, self.options = f"s3://{self._name}/events", ("--endpoint-url", endpoint)
        self._s3 = botocore.session.get_session().create_client("s3", endpoint_url=endpoint)
        self._s3.create_bucket(Bucket=self._name)
        self._s3.put_bucket_versioning(Bucket=self._name, VersioningConfiguration={"Status": "Enabled"})
        rule = {
            "Status": "Enabled",
            "Filter": {"Prefix": ""},
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
        }
        self._s3.put_bucket_lifecycle_configuration(
            Bucket=self._name, LifecycleConfiguration={"Rules": [rule]}
        )

    def _list(self, operation: str, field: str) -> list[dict]:
        pages = self._s3.get_paginator(operation).paginate(Bucket=self._name)
        return [entry for page in pages for entry in page.get(field, ())]

    def empty(self) -> int:
        """Delete every current object, and return their number."""
        entries = self._list("list_objects_v2", "Contents")
        for entry in entries:
            self._s3.delete_object(Bucket=self._name, Key=entry["Key"])
        assert not self._list("list_objects_v2", "Contents")
        return len(entries)

    def points(self) -> dict[float, int]:
        """Return the `taken_at_ms` of every point by the Unix time at which it was stored."""
        points = {}
        for entry in self._list("list_object_versions", "Versions"):
            if entry["Key"].endswith(".point"):
                body = self._s3.get_object(Bucket=self._name, Key=entry["Key"], VersionId=entry["VersionId"])[
                    "Body"
                ]
                points[entry["LastModified"].timestamp()] = decode_point(body.read()).taken_at_ms
        return points


class Load(NamedTuple):
    """The source cluster, and the Unix times of its first transfer, of the mistake, and of each write to the table."""

    cluster_id: UUID
    started_at: float
    mistake_at: float
    table_writes: list[float]


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + point_load.TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.5)


def write_table(producer: Producer, confirmed_at: list[float]) -> None:
    """Write consecutive numbers under `KEYS` keys for one phase."""
    deadline = time.monotonic() + PHASE_S
    while time.monotonic() < deadline:
        number = len(confirmed_at)
        producer.produce(TABLE, str(number), str(number % KEYS), partition=0)
        assert not producer.flush(point_load.TIMEOUT_S)
        confirmed_at.append(time.time())
        time.sleep(0.05)


def load_and_err(cluster: DevCluster, journal: Path) -> Load:
    """Run the load, kill a leader halfway, and let a wrong retention delete the debits."""
    settings = CLIENT | {"bootstrap.servers": cluster.bootstrap}
    admin, table, table_writes = AdminClient(settings), Producer(settings | {"enable.idempotence": True}), []
    topics = [NewTopic(name, point_load.PARTITIONS, BROKERS) for name in point_load.TOPICS]
    topics.append(NewTopic(TABLE, point_load.PARTITIONS, BROKERS, config=_COMPACTED))
    for created in admin.create_topics(topics, operation_timeout=60).values():
        created.result()
    with point_load.bank(cluster.bootstrap, journal):
        started_at = time.time()
        write_table(table, table_writes)
        metadata = admin.list_topics(timeout=60)
        leader = metadata.topics["debits"].partitions[0].leader
        cluster.signal_broker(signal.SIGKILL, leader)
        killed_at = time.time()
        say(f"killed broker {leader}, the leader of debits-0, at {format_time(int(killed_at * 1000))}")
        transfers = point_load.committed_before
        wait_until(lambda: transfers(journal, math.inf) != transfers(journal, killed_at + 1), "a transfer")
        write_table(table, table_writes)
        mistake_at = time.time()
        entry = ConfigEntry("retention.ms", "30", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "debits", incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result()

        def has_lost_records() -> bool:
            (start,) = admin.list_offsets({TopicPartition("debits", 0): OffsetSpec.earliest()}).values()
            return start.result().offset > 0

        wait_until(has_lost_records, "the wrong retention")
    return Load(UUID(metadata.cluster_id), started_at, mistake_at, table_writes)


def check_table(bootstrap: str, promised_count: int) -> tuple[int, list[str]]:
    """Return how many records compaction has removed from the table, and what is wrong with it."""
    numbers = [int(message.value()) for message in point_load.read_topic(bootstrap, TABLE)]
    count = max(numbers, default=-1) + 1
    is_correct = count >= promised_count and numbers[-KEYS:] == list(range(count))[-KEYS:]
    findings = [] if is_correct else [f"the table ends with {numbers[-KEYS:]} after {promised_count} writes"]
    return count - len(numbers), findings


def run(work: Path, restores: int, rng: random.Random) -> bool:
    """Print a line for each restore, and return whether the run has passed."""
    bucket, journal = Bucket(), work / "journal"
    options = (*bucket.options, "--config", "log.retention.check.interval.ms=1000")
    with cluster_in(work / "source", bucket.url, INTERVAL_S, more_options=options) as cluster:
        load = load_and_err(cluster, journal)
    points = bucket.points()
    say(
        f"retention.ms=30 deleted debits; deleted all {bucket.empty()} current objects after {len(points)} points"
    )
    first_stored_at = min(
        stored_at for stored_at, taken_ms in points.items() if taken_ms / 1000 > load.started_at
    )
    failures = compacted_total = 0
    for second in sorted(rng.sample(range(int(first_stored_at) + 1, int(load.mistake_at) + 1), restores)):
        as_of, data = format_time(second * 1000), work / str(second)
        expected_ms = points[max(stored_at for stored_at in points if stored_at < second)]
        point = restore(
            bucket.url, data, load.cluster_id, *bucket.options, "--as-of", as_of, "--brokers", "1"
        )["point"]
        options = (*bucket.options, "--config", "log.cleaner.enable=false")
        with cluster_in(data, bucket.url, 600, brokers=1, more_options=options) as cluster:
            promised = point_load.committed_before(journal, expected_ms / 1000)
            transfers, findings = point_load.check_transfers(cluster.bootstrap, promised)
            table_count = sum(confirmed_at < expected_ms / 1000 for confirmed_at in load.table_writes)
            compacted, table_findings = check_table(cluster.bootstrap, table_count)
        findings += table_findings
        if point["time"] != format_time(expected_ms):
            findings.append(f"the last point was that of {format_time(expected_ms)}")
        say(
            f"as of {as_of}: the point of {point['time']}, {transfers} transfers, {compacted} records compacted away, "
            f"{point['uncoveredCount']} partitions uncovered: {'; '.join(findings) or 'correct'}"
        )
        failures += bool(findings)
        compacted_total += compacted
    say(f"{restores - failures} of {restores} restores were correct")
    if not compacted_total:
        say("no restored table was compacted, so the run has not tested compaction")
    return not failures and compacted_total > 0


def main() -> int:
    """Run and print; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--restores", type=int, default=10)
    with tempfile.TemporaryDirectory() as directory:
        return 0 if run(Path(directory), parser.parse_args().restores, random.Random()) else 1


if __name__ == "__main__":
    sys.exit(main())
