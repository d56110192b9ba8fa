"""Compare `strandline topics copy --bucket` with a whole restore of the same records: `python -m benchmarks.bucket_copy`.

The source has one topic, as in `benchmarks.restore_drill`. Each side is timed from the start of its first command until a
broker serves the topic. For the restore, that is `tier restore` and the start of `strandline dev`. The copy goes into a
running broker. The exit status is 1 if the median speed of the copy is below half of the restore's.
"""

import argparse
import contextlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, TopicPartition
from tests.real.dev_cluster import DevCluster
from tests.real.servers.buckets import configured_s3

from benchmarks.restore_drill import PARTITIONS, RECORD_BYTES, add_records
from strandline_cli.store.stored_cluster import read_local_world

_MIN_RATIO = 0.5
_TIMEOUT_S = 120


def strandline(*words: object) -> None:
    """Run a command that must succeed."""
    command = [sys.executable, "-m", "strandline_cli", *map(str, words)]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def wait_for_records(server: str, records: int) -> None:
    """Wait until the cluster serves all records. Raises TimeoutError."""
    partitions = [TopicPartition("events", index) for index in range(PARTITIONS)]
    deadline = time.monotonic() + _TIMEOUT_S
    with contextlib.closing(Consumer({"bootstrap.servers": server, "group.id": "unused"})) as consumer:
        while time.monotonic() < deadline:
            with contextlib.suppress(KafkaException):  # A restored partition has no leader at first.
                if sum(consumer.get_watermark_offsets(key, _TIMEOUT_S)[1] for key in partitions) == records:
                    return
            time.sleep(0.05)
    raise TimeoutError(f"{server} does not serve {records} records")


def time_restore(data_dir: Path, bucket: str, cluster_id: str, records: int) -> float:
    """Return the seconds until a restored cluster serves the records."""
    began = time.monotonic()
    strandline(
        "tier", "restore", "--bucket", bucket, "--from", cluster_id, "--data-dir", data_dir, "--brokers", 1
    )
    with DevCluster(data_dir, brokers=None) as cluster:
        wait_for_records(cluster.bootstrap, records)
        return time.monotonic() - began


def time_copy(data_dir: Path, bucket: str, cluster_id: str, records: int) -> float:
    """Return the seconds until a running cluster serves a copy of the records."""
    with DevCluster(data_dir) as cluster:
        began = time.monotonic()
        options = ("--bucket", bucket, "--from", cluster_id, "--server", cluster.bootstrap)
        strandline("topics", "copy", "events", "events", *options)
        wait_for_records(cluster.bootstrap, records)
        return time.monotonic() - began


def main() -> int:
    """Print a line for each round, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, default=900, help="size of the topic")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    records, ratios = arguments.mb * 1_000_000 // RECORD_BYTES, []
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        root, s3 = work, configured_s3()
        if s3 is not None:
            stack.callback(s3.remove)
            _, root, *_ = s3.options()
        source, restored, copied = (Path(work, name) for name in ("data", "restored", "copied"))
        bucket = f"{root}/source"
        add_records(source, bucket, records)
        state = read_local_world(source).state
        assert state is not None
        for _ in range(arguments.rounds):
            restore_s = time_restore(restored, bucket, state.cluster_id, records)
            copy_s = time_copy(copied, bucket, state.cluster_id, records)
            ratios.append(restore_s / copy_s)
            print(f"{arguments.mb} MB: restored in {restore_s:.1f} s, copied in {copy_s:.1f} s", flush=True)
            for directory in (restored, copied):
                shutil.rmtree(directory)
    ratio = statistics.median(ratios)
    print(f"the copy runs at {ratio:.2f} of the restore's speed")
    return 0 if ratio >= _MIN_RATIO else 1


if __name__ == "__main__":
    sys.exit(main())
