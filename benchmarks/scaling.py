"""`python -m benchmarks.scaling`: how long it takes to remove two of five brokers, and what producers notice of it.

A topic with two replicas, nearly all of it in the bucket or none of it. One producer writes 16 MB/s to it all the while,
and another one small records whose waits are measured; in one of the runs that one is alone. See docs/benchmarks.md.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import environment, load, paced, report
from benchmarks.buckets import DirectoryBucket
from benchmarks.experiments import Metric, Numbers
from benchmarks.kafka_jars import REPOSITORY
from benchmarks.load import RECORD_BYTES, LoadError
from benchmarks.steady_load import SteadyLoad
from benchmarks.systems import BrokerFailedError, strandline_executable
from benchmarks.tiered_broker import TIERED, TieredBroker
from benchmarks.tiering_scale import BATCH_BYTES, MIB

BEFORE, AFTER = 5, 3
REPLICAS = 2
PARTITIONS = 12
IN_BUCKET, IDLE, PLAIN = "in the bucket", "in the bucket, nearly idle", "on volumes only"
WRITTEN_BYTES_PER_S = 16_000_000
"""As in `benchmarks.archiving`."""
_TOPIC = "scaled"
_RECORDS = "records"
_COPIES = 2 * REPLICAS + 1
"""Of the topic, on the disk at once: its replicas, those that are being copied, and the bucket."""
_SEGMENTS = 20
"""Of a partition: the last one is open, so at most a twentieth is not in the bucket."""
_INTERVAL_S = 0.05
_WARM_S = 15.0
"""The disk is busy for a while after the topic was written; what producers wait then would flatter the ratio."""
_CALM_S = 30.0
_TIMEOUT_S = 900.0
_FAILURES = (BrokerFailedError, LoadError, OSError, subprocess.SubprocessError)


@dataclass(frozen=True, slots=True)
class Scaling:
    """The rows, in the form of an experiment."""

    name: str = "scaling"
    metrics: tuple[Metric, ...] = (
        Metric("gone_s", "`strandline scale 3` until both processes are gone", "s", budget="60"),
        Metric("copied_percent", "bytes copied between brokers, of the topic's", "%", budget="6"),
        Metric("copied_mb", "the same", "MB"),
        Metric("p99_ratio", "p99 of produce, during / before", "ratio", budget="1.5"),
        Metric("during_p99_ms", "p99 of produce, during", "ms"),
        Metric("before_p99_ms", "p99 of produce, before", "ms"),
        Metric("staying_p99_ratio", "p99 where the leader stays, during / before", "ratio", budget="1.5"),
        Metric("pause_ms", "longest time of a partition without an acknowledgement", "ms", budget="500"),
        Metric("calm_pause_ms", "the same before", "ms"),
        Metric("failed_records", "records that producers lost", "-", budget="0"),
        Metric("size_mb", "size of the topic, one copy", "MB"),
        Metric("in_bucket_percent", "of it in the bucket", "%", lower_is_better=False),
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the clusters, one after the other; 0 when nothing failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--mb", type=int, default=3000, help="size of the topic, one copy")
    parser.add_argument(
        "--dir", help="where the brokers keep their data (default: .cache/ of the repository)"
    )
    parser.add_argument(
        "--bucket-dir", help="where the bucket is (default: beside the brokers' data, on the same disk)"
    )
    parser.add_argument("--only", choices=[IN_BUCKET, IDLE, PLAIN])
    parser.add_argument("--flush", choices=["Fsync", "Replicated"], default="Fsync")
    options = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that brokers are ended and data removed
    base = Path(options.dir or REPOSITORY / ".cache")
    base.mkdir(parents=True, exist_ok=True)
    try:
        environment.require_disk(base)
        environment.require_space(base, _COPIES * options.mb * 1_000_000)
    except environment.NotADiskError as refused:
        print(refused, file=sys.stderr)
        return 2
    labels = [options.only] if options.only else [IN_BUCKET, IDLE, PLAIN]
    directory = Path(tempfile.mkdtemp(prefix="scaling-", dir=base))
    buckets = Path(tempfile.mkdtemp(prefix="scaling-", dir=options.bucket_dir or base))
    runs: dict[str, list[Numbers]] = {}
    failures: list[str] = []
    try:
        for number, label in enumerate(labels):
            cluster = directory / str(number)
            try:
                size = options.mb * 1_000_000
                runs[label] = [measure(cluster, buckets, size, options.flush, label)]
                print(f"{label}: {runs[label][0]}", flush=True)
            except _FAILURES as failed:
                failures.append(f"{label}: {type(failed).__name__}: {failed}")
            finally:
                shutil.rmtree(cluster, ignore_errors=True)
                shutil.rmtree(buckets / _RECORDS, ignore_errors=True)
        facts = environment.describe(directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        shutil.rmtree(buckets, ignore_errors=True)
    results = report.Results(facts, labels, (), {"scaling": runs}, failures)
    saved = report.save(results, REPOSITORY / "benchmarks" / "results", prefix="scaling-")
    print("\n" + report.against_targets(results, [Scaling()], judged=[IN_BUCKET, IDLE]))
    print(f"all numbers: {saved}")
    return 1 if failures else 0


def measure(directory: Path, bucket: Path, size_bytes: int, flush: str, label: str) -> Numbers:
    """Fill a topic on five brokers, go to three, and return what that took. Raises LoadError, BrokerFailedError."""
    tiered = label != PLAIN
    broker = TieredBroker(directory, DirectoryBucket(bucket / _RECORDS), flush=flush, brokers=BEFORE)
    broker.prepare()
    broker.start()
    try:
        broker.create(_TOPIC, PARTITIONS, _config(size_bytes, tiered=tiered), replicas=REPLICAS)
        _fill(broker, size_bytes, tiered=tiered)
        led = broker.led(_TOPIC)
        rows = led.values()
        in_bucket = sum(row["tier"]["remoteBytes"] for row in rows if "tier" in row)
        size = in_bucket + sum(
            row["tier"]["unprotectedBytes"] if "tier" in row else row["sizeBytes"] for row in rows
        )
        stay = ",".join(broker.all_bootstrap.split(",")[:AFTER])
        writer = paced.writer(stay, _TOPIC, PARTITIONS, WRITTEN_BYTES_PER_S)
        with (
            writer if label != IDLE else contextlib.nullcontext(),
            SteadyLoad(stay, _TOPIC, PARTITIONS, interval_s=_INTERVAL_S) as steady,
        ):
            time.sleep(_WARM_S)
            calm = time.monotonic()
            time.sleep(_CALM_S)
            copied = _copied(broker)
            began = time.monotonic()
            _scale(broker, directory / "data")
            ended = time.monotonic()
            copied = _copied(broker) - copied
            staying = [
                number for number, row in broker.led(_TOPIC).items() if row["broker"] == led[number]["broker"]
            ]
        spans = ((began, ended), (calm, began))
        during, before = (_p99(steady.latencies_s(*span)) for span in spans)
        numbers: Numbers = {}
        if staying:
            busy, quiet = (_p99(steady.latencies_s(*span, staying)) for span in spans)
            numbers["staying_p99_ratio"] = busy / quiet
        return numbers | {
            "gone_s": ended - began,
            "copied_percent": 100 * copied / size,
            "copied_mb": copied / 1e6,
            "p99_ratio": during / before,
            "during_p99_ms": 1000 * during,
            "before_p99_ms": 1000 * before,
            "pause_ms": 1000 * steady.longest_gap_s(began, ended),
            "calm_pause_ms": 1000 * steady.longest_gap_s(calm, began),
            "failed_records": steady.failures.total(),
            "size_mb": size / 1e6,
            "in_bucket_percent": 100 * in_bucket / size,
        }
    finally:
        broker.discard()


def _config(size_bytes: int, *, tiered: bool) -> Mapping[str, str]:
    if not tiered:
        return {"retention.ms": "-1", "remote.storage.enable": "false"}
    return TIERED | {"segment.bytes": str(max(MIB, size_bytes // PARTITIONS // _SEGMENTS))}


def _fill(broker: TieredBroker, size_bytes: int, *, tiered: bool) -> None:
    """Write the topic, and wait until every replica has it, and only the tail where the rest is in the bucket."""
    records = size_bytes // RECORD_BYTES
    load.produce(broker.all_bootstrap, _TOPIC, range(PARTITIONS), records, BATCH_BYTES)
    if tiered:
        broker.wait_until(
            lambda: all(
                sum(len(broker.log_files(_TOPIC, number)) for number in range(BEFORE))
                <= PARTITIONS * REPLICAS
                and broker.counter("strandline_tier_uploads_under_way", broker=number) == 0
                for number in range(BEFORE)
            ),
            "the topic is in the bucket but for its tail",
        )
    broker.settle()


def _copied(broker: TieredBroker) -> float:
    """Return the bytes that the brokers which stay have copied for replicas that were not in sync."""
    name = "strandline_replication_copied_bytes_total"
    return sum(broker.counter(name, 'direction="follower"', number) for number in range(AFTER))


def _scale(broker: TieredBroker, data_dir: Path) -> None:
    """Go to three brokers, and wait until the processes of the others are gone. Raises LoadError."""
    # The command is a person's tool, as kubectl is: its start must not take the brokers' cores.
    program = ["nice", "-n", "19", strandline_executable(), "scale", str(AFTER), "--data-dir", str(data_dir)]
    subprocess.run(program, check=True, capture_output=True, timeout=_TIMEOUT_S)
    broker.wait_until(
        lambda: all(broker.pid_of(number) is None for number in range(AFTER, BEFORE)),
        "two processes are gone",
        timeout_s=_TIMEOUT_S,
    )
    broker.brokers = AFTER


def _p99(seconds: Sequence[float]) -> float:
    ordered = sorted(seconds)
    return ordered[int(len(ordered) * 0.99)]


if __name__ == "__main__":
    sys.exit(main())
