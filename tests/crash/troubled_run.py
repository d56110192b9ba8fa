"""Show that no topic stops the backup of the others: `make restore-troubled`.

Three brokers store a point every ten minutes and a tail every 10 s on MinIO. One broker is then stopped, which takes a
topic offline. The others serve the clients of `troubled_load`, and the *ledger*, which is the bank of `point_load`. At the
end, everything is killed, and the bucket is restored to `Point`. The exit status is 1 unless all of this holds:

- The ledger's newest whole cut in the bucket is never over 30 s old.
- New points are stored, and the tails below each are deleted within two minutes.
- The restored ledger is whole, and has lost at most 15 s. So has the long transaction.
- The backfill has reached 90 % of its rate.

The default load needs about 25 GB of disk space.
"""

import argparse
import asyncio
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import NamedTuple
from uuid import UUID, uuid4

import botocore.session
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import point_load, troubled_load
from tests.crash.point_run import BROKERS, kill_everything, say
from tests.crash.restore_run import restore
from tests.crash.tail_run import MAX_LOST_S
from tests.crash.troubled_load import CHECKPOINTS, FORGOTTEN, OFFLINE_BROKER, Progress
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, parse_tail_key
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.open_store import open_bucket
from strandline_tiered.tails.chain import list_tails, load_chain, load_tail

MAX_AGE_S = 30
MAX_DELETION_DELAY_S = 120
MIN_RATE_SHARE = 0.9
LEDGER_TOPICS = point_load.TOPICS[:3]
_POLL_S = 2.0
_SETTINGS = (
    "tiering_tail_interval_ms=10000",
    "min.insync.replicas=2",
    "log.cleaner.backoff.ms=1000",
    "log.retention.check.interval.ms=10000",
)


class Bucket(NamedTuple):
    """A bucket on the S3 server."""

    url: str
    endpoint: str

    @classmethod
    def create(cls) -> Bucket:
        name, endpoint = f"troubled-{uuid4().hex}", os.environ["AWS_ENDPOINT_URL_S3"]
        botocore.session.get_session().create_client("s3", endpoint_url=endpoint).create_bucket(Bucket=name)
        return cls(f"s3://{name}/events", endpoint)

    def cluster(self, directory: Path, brokers: int, *settings: str) -> DevCluster:
        options = [word for setting in settings for word in ("--config", setting)]
        options += ["--bucket", self.url, "--endpoint-url", self.endpoint]
        return DevCluster(directory, brokers=brokers, options=tuple(options))


class Backup(NamedTuple):
    """The content of the bucket at one moment."""

    point: PointName
    ledger_at: float
    """The Unix time of the newest whole cut that has the ledger, or 0 if there is none."""
    lagging_topics: frozenset[str]
    tail_bytes: int
    lowest_tail: PointName | None


async def read_backup(store: ObjectStore, cluster_id: UUID) -> Backup | None:
    """Return the backup, or None if there is no point, or if a new point has deleted a tail meanwhile."""
    point = await load_newest_point(store, cluster_id)
    if point is None:
        return None
    heads = (await load_chain(store, cluster_id, point.name)).heads
    try:
        cut = await load_tail(store, cluster_id, heads[-1].name) if heads else point
    except FormatError:
        return None
    lagging = frozenset(cut.topics[topic_id].name for topic_id, _ in cut.lagging if topic_id in cut.topics)
    covered = {
        cut.topics[topic_id].name for topic_id, _ in cut.ends or () if topic_id in cut.topics
    } - lagging
    last = heads[-1] if heads else point
    has_ledger = covered.issuperset(LEDGER_TOPICS) and point.is_whole and last.is_whole
    sizes = await list_tails(store, cluster_id)
    lowest = min(map(parse_tail_key, sizes), default=None)
    return Backup(
        point.name, last.taken_at_ms / 1000 if has_ledger else 0, lagging, sum(sizes.values()), lowest
    )


@dataclass
class Watch:
    """The extremes of the backups that were read."""

    ledger_at: float
    max_age_s: float = 0.0
    max_tail_bytes: int = 0
    max_deletion_delay_s: float = 0.0
    points_seen_at: dict[PointName, float] = field(default_factory=dict)
    lagging_topics: set[str] = field(default_factory=set)

    def note(self, backup: Backup | None, now: float) -> None:
        """The age counts until a newer cut is seen, so the polling can only overstate it."""
        self.max_age_s = max(self.max_age_s, now - self.ledger_at)
        if backup is None:
            return
        self.ledger_at = max(self.ledger_at, backup.ledger_at)
        self.max_tail_bytes = max(self.max_tail_bytes, backup.tail_bytes)
        self.lagging_topics |= backup.lagging_topics
        self.points_seen_at.setdefault(backup.point, now)
        for point, seen_at in self.points_seen_at.items():
            if backup.lowest_tail is not None and backup.lowest_tail < point:
                self.max_deletion_delay_s = max(self.max_deletion_delay_s, now - seen_at)

    def __str__(self) -> str:
        return (
            f"the ledger's backup was at most {self.max_age_s:.1f} s old; {len(self.points_seen_at)} points, "
            f"at most {self.max_tail_bytes / 1e9:.1f} GB of tails, old ones deleted within "
            f"{self.max_deletion_delay_s:.0f} s; lagged: {', '.join(sorted(self.lagging_topics)) or 'nothing'}"
        )

    def findings(self) -> list[str]:
        findings = []
        if self.max_age_s > MAX_AGE_S:
            findings.append(f"the ledger's backup was over {MAX_AGE_S} s old")
        if self.max_deletion_delay_s > MAX_DELETION_DELAY_S:
            findings.append("old tails were not deleted")
        if FORGOTTEN not in self.lagging_topics:
            findings.append("no cut names the offline topic")
        return findings


async def watch_bucket(bucket: Bucket, cluster_id: UUID, duration_s: float) -> Watch:
    """Read the bucket until the time is over, and print a line each minute."""
    store = open_bucket(bucket.url, endpoint_url=bucket.endpoint).store
    began_at = time.time()
    watch, printed_minutes = Watch(ledger_at=began_at), 0
    try:
        while time.time() < began_at + duration_s:
            await asyncio.sleep(_POLL_S)
            watch.note(await read_backup(store, cluster_id), time.time())
            if (minutes := int(time.time() - began_at) // 60) > printed_minutes:
                printed_minutes = minutes
                say(f"minute {minutes}: {watch}")
    finally:
        await store.close()
    return watch


def prepare(cluster: DevCluster) -> UUID:
    """Create the topics, take one of them offline, and return the cluster's id."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    topics = [NewTopic(name, point_load.PARTITIONS, BROKERS) for name in point_load.TOPICS]
    for created in admin.create_topics(topics + troubled_load.new_topics(), operation_timeout=60).values():
        created.result()
    # The internal topics need all three brokers for their creation.
    with point_load.bank(cluster.bootstrap, cluster.data_dir.with_name("first-transfers")):
        producer = Producer({"bootstrap.servers": cluster.bootstrap})
        producer.produce(FORGOTTEN, b"last record")
        assert not producer.flush(60), "the topic accepts no record"
    cluster_id = UUID(admin.list_topics(timeout=60).cluster_id)
    cluster.signal_broker(signal.SIGSTOP, OFFLINE_BROKER)
    admin = AdminClient({"bootstrap.servers": running_brokers(cluster), "log_level": 0})
    wait_for(
        lambda: admin.list_topics(timeout=60).topics[FORGOTTEN].partitions[0].leader < 0, cluster.tail, 1
    )
    return cluster_id


def running_brokers(cluster: DevCluster) -> str:
    """Return the bootstrap servers without the stopped broker, which accepts connections and never responds."""
    return ",".join(cluster.bootstrap.split(",")[:OFFLINE_BROKER])


def judge_load(progress: Progress, megabytes_per_s: float) -> list[str]:
    rate = progress.backfill_bytes / 1e6 / progress.elapsed_s
    say(
        f"the load: {progress.backfill_bytes / 1e9:.1f} GB at {rate:.1f} MB/s, {progress.table_records} compacted "
        f"records, {progress.committed_checkpoint_records} records committed in long transactions"
    )
    return [] if rate >= MIN_RATE_SHARE * megabytes_per_s else ["the backfill was too slow to prove anything"]


def judge_ledger(bootstrap: str, journal: Path, killed_at: float, reported_at: float) -> list[str]:
    count, findings = point_load.check_transfers(bootstrap, point_load.committed_before(journal, reported_at))
    restored = {json.loads(message.value())["id"] for message in point_load.read_topic(bootstrap, "debits")}
    commits = point_load.read_journal(journal)
    lost_s = killed_at - min((at for at, ids in commits if not restored.issuperset(ids)), default=killed_at)
    say(f"the restored ledger has {count} transfers, and has lost {lost_s:.1f} s")
    if lost_s > MAX_LOST_S:
        findings.append(f"the ledger has lost more than {MAX_LOST_S} s")
    if commits[-1][0] < killed_at - MAX_LOST_S:
        findings.append("the ledger had stopped before the kill")
    return findings


def judge_checkpoints(bootstrap: str, history: Sequence[Progress]) -> list[str]:
    """Check that the long transactions are whole, and that none is missing that was committed in time."""
    numbers = sorted(int(message.value()) for message in point_load.read_topic(bootstrap, CHECKPOINTS))
    due = [progress for progress in history if progress.elapsed_s < history[-1].elapsed_s - MAX_LOST_S][-1]
    allowed_counts = {due.committed_checkpoint_records, history[-1].committed_checkpoint_records}
    if any(numbers == list(range(count)) for count in allowed_counts):
        return []
    return [f"the long transactions have {len(numbers)} records instead of {sorted(allowed_counts)}"]


def run(work: Path, options: argparse.Namespace) -> list[str]:
    """Run the load, lose the cluster, restore it, and return the findings."""
    bucket, data = Bucket.create(), work / "data"
    transfers, load_journal = work / "transfers", work / "load"
    interval = f"tiering_restore_point_interval_ms={options.point_interval * 1000}"
    with bucket.cluster(data, BROKERS, interval, *_SETTINGS) as cluster:
        cluster_id, bootstrap = prepare(cluster), running_brokers(cluster)
        with (
            point_load.bank(bootstrap, transfers),
            troubled_load.clients(bootstrap, load_journal, options.rate, options.commit_interval) as clients,
        ):
            watch = asyncio.run(watch_bucket(bucket, cluster_id, options.minutes * 60))
            findings = [] if clients.poll() is None else ["a client of the troubled topics has failed"]
            killed_at = kill_everything(cluster)
    for log in data.glob("broker-*/broker.log"):
        log.rename(work / f"{log.parent.name}.log")
    shutil.rmtree(data)
    say(f"at the kill: {watch}")
    if options.minutes * 60 > options.point_interval + MAX_DELETION_DELAY_S and len(watch.points_seen_at) < 2:
        findings.append("no new point has replaced the tails")
    history = troubled_load.read_journal(load_journal)
    findings += watch.findings() + judge_load(history[-1], options.rate)

    arguments = ("--endpoint-url", bucket.endpoint, "--recovery-target", "point", "--brokers", "1")
    began_at = time.time()
    point = restore(bucket.url, data, cluster_id, *arguments)["point"]
    say(f"the restore took {time.time() - began_at:.0f} s, and reports {point}")
    reported_at = datetime.fromisoformat(point["time"]).timestamp()
    with bucket.cluster(data, 1) as cluster:
        findings += judge_ledger(cluster.bootstrap, transfers, killed_at, reported_at)
        return findings + judge_checkpoints(cluster.bootstrap, history)


def main(argv: Sequence[str] | None = None) -> int:
    """Run and print; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--minutes", type=float, default=25, help="how long the load runs, at least 0.5")
    parser.add_argument("--rate", type=float, default=25, help="MB/s of the backfill")
    parser.add_argument("--point-interval", type=int, default=600, help="seconds between two points")
    parser.add_argument("--commit-interval", type=int, default=720, help="seconds of each long transaction")
    parser.add_argument(
        "--keep", type=Path, help="use this new directory, and leave it with the logs in place"
    )
    options = parser.parse_args(argv)
    if options.minutes < 0.5:
        parser.error("--minutes must be at least 0.5")
    with tempfile.TemporaryDirectory() as directory:
        work = options.keep or Path(directory)
        work.mkdir(exist_ok=True)
        findings = run(work, options)
    say("; ".join(findings) or "passed")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
