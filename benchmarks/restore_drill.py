"""Measure a restore's speed and a drill's memory as a bucket grows: `python -m benchmarks.restore_drill`.

One broker writes incompressible records of 1 kB to 8 partitions with segments of 32 MiB, and stops. A drill then restores
them to another prefix, so every byte passes through its process. The bucket is on the S3 server of
`tests.real.servers.with_server s3`, or else in a directory. The exit status is 1 if the memory grows with the bytes.
"""

import argparse
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import psutil
from confluent_kafka import Producer
from tests.real.dev_cluster import DevCluster
from tests.real.servers.buckets import configured_s3

_COMMAND = (sys.executable, "-m", "strandline_cli")
RECORD_BYTES = 1000
_RECORDS_PER_FLUSH = 20_000
PARTITIONS = 8
_SETTINGS = (f"num_partitions={PARTITIONS}", f"segment.bytes={32 << 20}")
_RESTORE_PHASES = ("plan", "copy", "start")
_MAX_MEMORY_GROWTH = 1.25


class Result(NamedTuple):
    """One drill, with the peak resident memory of its two processes."""

    copied_bytes: int
    seconds: dict[str, float]
    drill_bytes: int
    broker_bytes: int

    def __str__(self) -> str:
        gigabytes = self.copied_bytes / 1e9
        restore_s = sum(self.seconds[phase] for phase in _RESTORE_PHASES)
        return (
            f"{gigabytes:.2f} GB: restored in {restore_s:.1f} s, which is {gigabytes * 60 / restore_s:.1f} GB a minute; "
            f"the whole drill took {sum(self.seconds.values()):.1f} s, {self.drill_bytes >> 20} MiB, and "
            f"{self.broker_bytes >> 20} MiB for its broker"
        )


def add_records(data_dir: Path, bucket: str, count: int) -> None:
    """Start the source, write and upload the records, and stop it."""
    options = [word for setting in _SETTINGS for word in ("--config", setting)]
    with DevCluster(data_dir, options=("--bucket", bucket, *options)) as cluster:
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 50, "batch.size": 65_536})
        for number in range(count):
            producer.produce("events", os.urandom(RECORD_BYTES), partition=number % PARTITIONS)
            if number % _RECORDS_PER_FLUSH == 0:
                producer.flush()
        producer.flush()
        del producer
        flush = [*_COMMAND, "tier", "flush", "--data-dir", str(data_dir)]
        subprocess.run(flush, check=True, stdout=subprocess.DEVNULL)


def measure(bucket: str, scratch: str, records: int) -> Result:
    """Run a drill, which must pass and read all records."""
    command = [*_COMMAND, "tier", "drill", "--json", "--bucket", bucket, "--scratch", scratch]
    drill_bytes = broker_bytes = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE) as drill:
        process = psutil.Process(drill.pid)
        while drill.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                drill_bytes = max(drill_bytes, process.memory_info().rss)
                brokers = [child for child in process.children() if "broker" in child.cmdline()]
                broker_bytes = max([broker_bytes, *(broker.memory_info().rss for broker in brokers)])
            time.sleep(0.2)
        report = json.loads(drill.communicate()[0])
    assert report["passed"], report
    assert report["checked"]["records"] == records, report
    return Result(report["copiedBytes"], report["seconds"], drill_bytes, broker_bytes)


def main() -> int:
    """Print a line for each size, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, nargs="+", default=[300, 900], help="sizes of the bucket")
    sizes_mb = sorted(parser.parse_args().mb)
    memory_bytes, written = [], 0
    with tempfile.TemporaryDirectory() as work, contextlib.ExitStack() as stack:
        root, s3 = work, configured_s3()
        if s3 is not None:
            stack.callback(s3.remove)
            _, root, *_ = s3.options()
        for size_mb in sizes_mb:
            records = size_mb * 1_000_000 // RECORD_BYTES
            add_records(Path(work, "data"), f"{root}/source", records - written)
            written = records
            result = measure(f"{root}/source", f"{root}/scratch", records)
            print(result, flush=True)
            memory_bytes.append(result.drill_bytes + result.broker_bytes)
    growth = memory_bytes[-1] / memory_bytes[0]
    print(f"{sizes_mb[-1] / sizes_mb[0]:.1f} times the bytes took {growth:.2f} times the memory")
    return 0 if growth <= _MAX_MEMORY_GROWTH else 1


if __name__ == "__main__":
    sys.exit(main())
