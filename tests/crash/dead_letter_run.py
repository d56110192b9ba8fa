"""Check that a work queue with dead letters loses no job: `python -m tests.crash.dead_letter_run`.

Of 2,000 jobs, 100 always fail: a worker rejects them, releases them or crashes. Meanwhile the leaders of the queue and of
the dead-letter topic are killed. During further jobs, the whole cluster is lost and restored to its last point. After both
parts, every job in the queue must be accepted or have a letter with its payload. The exit status is 1 otherwise.
"""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from uuid import UUID

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from tests.crash import dead_letter_worker
from tests.crash.point_run import BROKERS, cluster_in, say
from tests.crash.restore_run import restore
from tests.harness.cli.commands import invoke
from tests.real.dev_cluster import DevCluster

from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.directory_store import DirectoryStore

QUEUE, LETTERS, GROUP = "jobs", "dlq.jobs", "workers"
JOBS, JOBS_PER_BATCH, WORKERS = 2_000, 20, 2
POINT_INTERVAL_S = 6
TIMEOUT_S = 180
KILLS = {400: QUEUE, 800: LETTERS, 1_200: QUEUE, 1_600: LETTERS}
"""The topic whose leader is killed at each of these jobs."""


def strandline(cluster: DevCluster, command: str) -> str:
    result = invoke(*command.split(), STRANDLINE_SERVER=cluster.bootstrap)
    if result.exit_code:
        raise RuntimeError(f"strandline {command}: {result.output}")
    return result.stdout


def value_of(number: int) -> str:
    if number % 400 == 210:
        return "crash"
    return {10: "reject", 30: "release"}.get(number % 40, "good")


def send_batch(producer: Producer, first: int) -> None:
    for number in range(first, first + JOBS_PER_BATCH):
        producer.produce(QUEUE, value_of(number), str(number))
    if producer.flush(TIMEOUT_S):
        raise TimeoutError(f"job {first} was not produced")


@contextlib.contextmanager
def workers(cluster: DevCluster, journal: Path) -> Iterator[list[int]]:
    """Run workers, and replace those that exit. Yield a list that collects their exit statuses."""
    command = [sys.executable, "-m", dead_letter_worker.__name__, cluster.bootstrap, GROUP, QUEUE]
    stopping, exits = threading.Event(), []

    def supervise() -> None:
        while not stopping.is_set():
            with journal.open("ab") as output, subprocess.Popen(command, stdout=output) as process:
                while not stopping.wait(0.05):
                    if process.poll() is not None:
                        exits.append(process.returncode)
                        break
                process.kill()

    threads = [threading.Thread(target=supervise) for _ in range(WORKERS)]
    for thread in threads:
        thread.start()
    try:
        yield exits
    finally:
        stopping.set()
        for thread in threads:
            thread.join()


def attempts(what: str, pause_s: float = 0.5) -> Iterator[None]:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        yield
        time.sleep(pause_s)
    raise TimeoutError(f"waited {TIMEOUT_S} s for {what}")


def settled_leader(admin: AdminClient, topic: str) -> int:
    """Wait until all replicas of a topic are in sync, and return its leader."""
    states = (
        admin.list_topics(topic, timeout=60).topics[topic].partitions[0] for _ in attempts("a full ISR")
    )
    return next(state.leader for state in states if len(state.isrs) == BROKERS and state.leader >= 0)


def read(cluster: DevCluster, topic: str) -> list[tuple[str, str]]:
    records = map(json.loads, strandline(cluster, f"consume {topic} --json").splitlines())
    return [(record["key"], record["value"]) for record in records]


def check(cluster: DevCluster, journal: Path, title: str, min_jobs: int) -> bool:
    """Wait for the workers to finish. Print a summary, and return whether no job is lost."""
    for _ in attempts("the workers to finish", 2):
        (progress,) = json.loads(strandline(cluster, f"groups describe {GROUP} -o json"))["partitions"]
        if progress["end"] and progress["committed"] == progress["end"]:
            break
    jobs, letters = set(read(cluster, QUEUE)), read(cluster, LETTERS)
    accepted = jobs & {(key, "good") for key in journal.read_text().split()}
    failing = {(key, value) for key, value in jobs if value != "good"}
    lettered = jobs & set(letters)
    lost = jobs - accepted - lettered
    say(
        f"{title}: {len(jobs)} jobs, {len(accepted)} accepted; letters for {len(failing & lettered)} of {len(failing)} "
        f"failing jobs and {len(lettered - failing)} good ones, {len(letters) - len(set(letters))} repeated; "
        f"{len(lost)} lost {sorted(lost)[:10] or ''}"
    )
    return not lost and len(jobs) >= min_jobs


def kill_leaders_under_load(
    cluster: DevCluster, admin: AdminClient, producer: Producer, journal: Path
) -> None:
    for first in range(0, JOBS, JOBS_PER_BATCH):
        victim = settled_leader(admin, KILLS[first]) if first in KILLS else None
        journal_bytes = journal.stat().st_size
        send_batch(producer, first)
        if victim is not None:
            # The kill must hit workers that are busy, and not ones that are still joining.
            next(None for _ in attempts("an accepted job", 0.005) if journal.stat().st_size > journal_bytes)
            cluster.wait_for_broker(victim, other_than=cluster.signal_broker(signal.SIGKILL, victim))


def lose_under_load(cluster: DevCluster, cluster_id: UUID, producer: Producer, bucket: Path) -> None:
    """Send jobs until a point has some of them, and then kill all processes."""
    earliest_ms = (time.time() + 2) * 1000
    for number, _ in enumerate(attempts("a restore point", 0.2)):
        send_batch(producer, JOBS + number * JOBS_PER_BATCH)
        point = asyncio.run(load_newest_point(DirectoryStore(bucket), cluster_id))
        if point is not None and point.taken_at_ms > earliest_ms:
            break
    for pid in [*map(cluster.wait_for_broker, range(BROKERS))]:
        os.kill(pid, signal.SIGKILL)
    cluster.stop(kill=True)


def run(work: Path) -> bool:
    bucket, journal = work / "bucket", work / "accepted"
    journal.touch()
    with cluster_in(work / "lost", bucket, POINT_INTERVAL_S) as cluster:
        options = f"--partitions 1 --replicas {BROKERS} --config min.insync.replicas=2"
        strandline(cluster, f"topics create {QUEUE} {options}")
        strandline(
            cluster, f"topics create {LETTERS} {options} --config errors.deadletterqueue.group.enable=true"
        )
        strandline(
            cluster,
            f"groups alter {GROUP} --config share.auto.offset.reset=earliest --config share.delivery.count.limit=3 "
            f"--config errors.deadletterqueue.topic.name={LETTERS} --config errors.deadletterqueue.copy.record.enable=true",
        )
        client = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        admin, producer = AdminClient(client), Producer({**client, "enable.idempotence": True})
        cluster_id = UUID(admin.list_topics(timeout=60).cluster_id)
        with workers(cluster, journal) as exits:
            kill_leaders_under_load(cluster, admin, producer, journal)
            is_complete = check(cluster, journal, f"after {len(KILLS)} leader kills", JOBS)
            say(f"workers crashed {len(exits)} times")
            lose_under_load(cluster, cluster_id, producer, bucket)
    restore(bucket, work / "restored", cluster_id, "--recovery-target", "point")
    with cluster_in(work / "restored", bucket, POINT_INTERVAL_S) as cluster, workers(cluster, journal):
        return check(cluster, journal, "after the restore", JOBS + 1) and is_complete


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(0 if run(Path(directory)) else 1)
