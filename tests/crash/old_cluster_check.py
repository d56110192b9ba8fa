"""Checks the builder of old clusters against real applications: `python -m tests.crash.old_cluster_check`.

The applications of `tests/real/old_cluster/workload.py` use one broker for an hour. Its cleaner is off, so every batch
stays. The program then compares the batches, markers and bytes in the logs with those that the builder calculates for the
same number of commits. It exits with 1 if they differ by more than 5 %. Ten groups stand for the 300.

Run it for at least 15 minutes, because the groups also write about 60 batches that do not depend on their commits.
The commits per second are printed beside the builder's rates, but are not checked, because a busy machine lowers them.
"""

import argparse
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic
from tests.real.dev_cluster import DevCluster
from tests.real.old_cluster import applications, commits, workload
from tests.real.old_cluster.commits import Layout, Writes
from tests.real.old_cluster.segments import read_layout

from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from strandline_protocol.batch import BatchHeader, iter_batches, iter_records

TOLERANCE = 0.05
GROUPS = 10
_SETTINGS = ("log.cleaner.enable=false", "remote.storage.enable=false", "log_scrub_interval_ms=86400000")
_TRANSACTION_TIMEOUT_MS = 600_000
"""A busy machine must not make a transaction time out."""
_APPLICATION_BY_TOPIC = {
    workload.TOTALS.name: "streams",
    workload.CHANGELOG.name: "streams",
    workload.ATTEMPTS.name: "aborter",
    workload.SINK.name: "sink",
    workload.EVENTS.name: "scripts",
    "__share_group_state": "share",
}
_APPLICATION_BY_NAME = {b"totals": "streams", b"retries": "aborter", b"sink-": "sink", b"service-": "groups"}
_NAME_POSITION = 4
"""Where the group or the transactional id begins in the key of a coordinator's record."""


@dataclass(slots=True)
class Amount:
    """What one application has written to one topic."""

    batches: float = 0
    """Without the markers."""
    markers: float = 0
    size_bytes: float = 0

    def add(self, header: BatchHeader, weight: float = 1) -> None:
        if header.is_control:
            self.markers += weight
        else:
            self.batches += weight
        self.size_bytes += weight * header.size


Amounts = dict[tuple[str, str], Amount]
"""By application and topic."""


def record(directory: Path, minutes: float) -> None:
    """Run the real applications, and leave the broker's logs and the applications' report in `directory`."""
    options = ["--flush", "Replicated", *(word for setting in _SETTINGS for word in ("--config", setting))]
    cluster = DevCluster(directory / "cluster", options=tuple(options))
    cluster.start_timeout_s = 600
    overrides = {"groups": GROUPS, "transaction.timeout.ms": _TRANSACTION_TIMEOUT_MS}
    with cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        topics = [NewTopic(*topic, 1) for topic in workload.TOPICS if topic != workload.CHANGELOG]
        for created in admin.create_topics(topics, request_timeout=600).values():
            created.result()
        names = list(workload.COMMITS_PER_S)
        with applications.java_program(directory, cluster.bootstrap, names, overrides) as program:
            for _ in range(round(minutes * 60)):
                time.sleep(1)
                program.check()
            program.stop()


def _application_of(topic: str, batch: memoryview) -> str | None:
    if topic not in (CONSUMER_OFFSETS, TRANSACTION_STATE):
        return _APPLICATION_BY_TOPIC.get(topic)
    name = next(iter_records(batch)).key[_NAME_POSITION:]
    return next((found for prefix, found in _APPLICATION_BY_NAME.items() if name.startswith(prefix)), None)


def real_amounts(volume: Path) -> Amounts:
    """Count the batches in the logs. A marker belongs to the application of its producer's last batch."""
    amounts: Amounts = defaultdict(Amount)
    application_by_producer: dict[int, str | None] = {}
    for path in sorted(volume.glob("*/*.log")):
        topic = path.parent.name.rpartition("-")[0]
        data = memoryview(path.read_bytes())
        for position, header in iter_batches(data):
            if header.is_control:
                application = application_by_producer.get(header.producer_id)
            else:
                application = _application_of(topic, data[position : position + header.size])
                application_by_producer[header.producer_id] = application
            if application is not None:
                amounts[application, topic].add(header)
    return amounts


def _samples(layout: Layout, counts: dict[str, int]) -> Iterator[tuple[str, Writes]]:
    """Yield one calculated commit of each application, from the middle of the run."""
    now_ms = time.time_ns() // 1_000_000
    yield "streams", commits.streams_commit(layout, 0, counts["streams"] // 2, now_ms)
    yield "aborter", commits.aborter_commit(layout, counts["aborter"] // 2, now_ms)
    yield "sink", commits.sink_commit(layout, counts["sink"] // 2, now_ms)
    yield "groups", commits.group_commit(layout, workload.GROUPS[0], now_ms)
    yield "share", commits.share_commit(layout, workload.SHARE_GROUPS[0], 0, now_ms)
    yield "scripts", commits.script_commit(0, now_ms)


def calculated_amounts(layout: Layout, counts: dict[str, int]) -> Amounts:
    """Return what the builder writes for the applications' numbers of commits."""
    amounts: Amounts = defaultdict(Amount)
    for application, writes in _samples(layout, counts):
        for log, batches in writes.items():
            for _, header in iter_batches(b"".join(batches)):
                amounts[application, log.topic].add(header, counts[application])
    return amounts


def compare(directory: Path, minutes: float) -> bool:
    """Print the real and the calculated amounts per commit, and return whether they agree."""
    volume = directory / "cluster" / "broker-0" / "data"
    counts = applications.read_report(directory).counts
    real, calculated = real_amounts(volume), calculated_amounts(read_layout(volume), counts)
    for application, rate in workload.COMMITS_PER_S.items():
        scale = GROUPS / len(workload.GROUPS) if application == "groups" else 1
        real_rate = counts[application] / minutes / 60
        print(
            f"{application}: {counts[application]} commits, {real_rate:.2f}/s (builder: {rate * scale:.2f}/s)"
        )
    print(f"\n{'per commit, real / calculated':35}{'batches':>18}{'markers':>18}{'bytes':>18}")
    differences = 0
    for application, topic in sorted({*real, *calculated}):
        pairs = list(
            zip(astuple(real[application, topic]), astuple(calculated[application, topic]), strict=True)
        )
        differs = any(abs(found - expected) > TOLERANCE * expected for found, expected in pairs)
        differences += differs
        count = counts[application]
        cells = "".join(
            f"{found / count:.2f} / {expected / count:.2f}".rjust(18) for found, expected in pairs
        )
        print(f"{application:10}{topic:25}{cells}{'  DIFFERS' if differs else ''}")
    print(
        f"\n{differences} rows differ by more than {TOLERANCE:.0%}; {counts['failures']} failures in the applications"
    )
    return differences == 0 and counts["failures"] == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.crash.old_cluster_check", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument(
        "--data-dir", type=Path, help="keep the run here; a finished run is only compared again"
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="old-cluster-check-") as temporary:
        directory = arguments.data_dir or Path(temporary)
        if not (directory / "cluster").exists():
            record(directory, arguments.minutes)
        return 0 if compare(directory, arguments.minutes) else 1


if __name__ == "__main__":
    sys.exit(main())
