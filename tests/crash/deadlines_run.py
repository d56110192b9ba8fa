"""Age a cluster by 1,000 upload deadlines: `make deadlines`.

Three brokers have a deadline of one second, and behave as if they were at their limit of small segments. For each
deadline, a transaction writes to all partitions, and every fifth one aborts. A leader is killed early in the run.

After a tenth of the deadlines and after all of them, the run measures the cluster, replays the topics, and restores the
running cluster to its restore point. The exit status is 1 unless each replay and restore has exactly the committed
records, and each measurement grows by less than its factor in `MAX_GROWTH`.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from uuid import UUID

import psutil
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash.point_run import BROKERS, say
from tests.crash.restore_run import restore
from tests.harness.tiered.segment_limit import at_small_segment_limit
from tests.real.dev_cluster import DevCluster
from tests.real.servers.buckets import configured_s3

TOPICS = {"events": {}, "orders": {}, "table": {"cleanup.policy": "compact"}}
MAX_GROWTH = {"files": 1.5, "objects": 2.0, "memory MB": 1.1, "restore CPU s": 2.0}
"""The duration of a restore is only printed, because it depends on what else the machine does."""
_ROUND_S = 1.6
"""Just longer than the deadline and a broker's poll, so that each transaction gets a segment of its own."""
_SAMPLED_DEADLINES = range(0, 32, 4)
"""Merges and cleanings come in cycles, so a measurement is the mean of samples this many deadlines before its end."""
_FAILOVER_AT = 40
_TIMEOUT_S = 120
_SETTINGS = (
    "tiering_max_unuploaded_age_ms=1000",
    "tiering_restore_point_interval_ms=10000",
    "tiering_tail_interval_ms=0",
    "log_cleaner_backoff_ms=2000",
)


def replay(bootstrap: str, topic: str) -> list[int]:
    settings = {"group.id": "replay", "isolation.level": "read_committed", "enable.partition.eof": True}
    numbers = []
    with Consumer({"bootstrap.servers": bootstrap, "enable.auto.commit": False, **settings}) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while True:
            message = consumer.poll(_TIMEOUT_S)
            assert message is not None, f"{topic} stalls after {len(numbers)} records"
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return numbers
            numbers.append(int(message.value()))


def _children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


class AgeingCluster:
    """A running cluster, and the numbers of its committed transactions."""

    def __init__(self, cluster: DevCluster, bucket) -> None:
        self._cluster, self._bucket = cluster, bucket
        client = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        self._admin = AdminClient(client)
        topics = [NewTopic(name, 1, BROKERS, config=config) for name, config in TOPICS.items()]
        for created in self._admin.create_topics(topics, operation_timeout=_TIMEOUT_S).values():
            created.result()
        self._id = UUID(self._admin.list_topics(timeout=_TIMEOUT_S).cluster_id)
        self._producer = Producer(client | {"transactional.id": "ageing"})
        self._producer.init_transactions(_TIMEOUT_S)
        self._age = 0
        self._committed: list[int] = []

    def age_to(self, deadlines: int) -> dict[str, float]:
        """Write until the cluster has this age, check its records, and return its measurements."""
        samples = []
        while self._age < deadlines:
            self._age += 1
            next_round_at = time.monotonic() + _ROUND_S
            self._write_transaction()
            if deadlines - self._age in _SAMPLED_DEADLINES:
                samples.append(self._sample())
            time.sleep(max(next_round_at - time.monotonic(), 0))
        values = {name: statistics.mean(sample[name] for sample in samples) for name in samples[0]}
        self._check_records(self._cluster)
        values |= self._check_restore()
        shown = ", ".join(f"{name} {value:.1f}" for name, value in values.items())
        say(f"{deadlines} deadlines: {shown}; replay and restore have the {len(self._committed)} commits")
        return values

    def _write_transaction(self) -> None:
        producer, number = self._producer, self._age
        producer.begin_transaction()
        for topic in TOPICS:
            producer.produce(topic, str(number), key=str(number))
        assert not producer.flush(_TIMEOUT_S)
        if number == _FAILOVER_AT:
            leader = self._admin.list_topics(timeout=_TIMEOUT_S).topics["events"].partitions[0].leader
            self._cluster.signal_broker(signal.SIGKILL, leader)
        if number % 5 == 1:
            producer.abort_transaction(_TIMEOUT_S)
        else:
            producer.commit_transaction(_TIMEOUT_S)
            self._committed.append(number)

    def _sample(self) -> dict[str, float]:
        """Count the files of all brokers and the segment objects, and measure the largest broker."""
        brokers = [psutil.Process(self._cluster.wait_for_broker(number)) for number in range(BROKERS)]
        keys = [stored.key for topic in TOPICS for stored in self._bucket.objects(topic)]
        return {
            "files": sum(len(names) for _, _, names in os.walk(self._cluster.data_dir)),
            "objects": sum(str(self._id) in key for key in keys),
            "memory MB": max(broker.memory_info().rss for broker in brokers) / 1e6,
        }

    def _check_records(self, cluster: DevCluster) -> None:
        for topic in TOPICS:
            numbers = replay(cluster.bootstrap, topic)
            assert numbers == self._committed, f"{topic} differs in {set(numbers) ^ set(self._committed)}"

    def _check_restore(self) -> dict[str, float]:
        """Restore into a new cluster and compare the records. Return the restore's duration and CPU time."""
        program = Path(sys.executable).with_name("strandline")
        subprocess.run([program, "tier", "flush", "--data-dir", self._cluster.data_dir], check=True)
        data = self._cluster.data_dir.with_name(f"restored-{self._age}")
        _, url, *endpoint = self._bucket.options()
        began, cpu_before_s = time.monotonic(), _children_cpu_s()
        restore(url, data, self._id, *endpoint, "--recovery-target", "point", "--brokers", "1")
        cost = {"restore s": time.monotonic() - began, "restore CPU s": _children_cpu_s() - cpu_before_s}
        with DevCluster(data, options=tuple(self._bucket.options())) as restored:
            self._check_records(restored)
        return cost


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--deadlines", type=int, default=1000)
    deadlines, bucket = parser.parse_args().deadlines, configured_s3()
    if bucket is None or deadlines < 10:
        parser.error(
            "the run needs AWS_ENDPOINT_URL_S3, which `make deadlines` sets, and at least 10 deadlines"
        )
    options = (*bucket.options(), *(f"--config={setting}" for setting in _SETTINGS))
    with (
        tempfile.TemporaryDirectory(prefix="strandline-deadlines-") as directory,
        at_small_segment_limit(),
        DevCluster(
            Path(directory, "data"), brokers=BROKERS, options=options, internal_partitions=1
        ) as cluster,
    ):
        ageing = AgeingCluster(cluster, bucket)
        young = ageing.age_to(deadlines // 10)
        old = ageing.age_to(deadlines)
    growing = [name for name, factor in MAX_GROWTH.items() if old[name] > factor * young[name]]
    say(f"FAILED: too much growth in {', '.join(growing)}" if growing else "passed")
    return int(bool(growing))


if __name__ == "__main__":
    sys.exit(main())
