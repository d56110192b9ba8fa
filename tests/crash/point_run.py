"""Lose a cluster under load and restore it to its last point, many times: `python -m tests.crash.point_run --rounds 20`.

Three brokers run the applications of `point_load`. Each round kills everything at a random moment and deletes the volumes.
The cluster that is restored to the point must pass the checks, and is the next round's victim. A copy of the bucket is also
restored with all uploads, which must fail the check of the transfers at least once. The exit status is 1 otherwise.
"""

import argparse
import asyncio
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

import psutil
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import point_load
from tests.crash.restore_run import restore
from tests.real.dev_cluster import DevCluster

from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.directory_store import DirectoryStore

BROKERS = 3


class Loss(NamedTuple):
    """The lost cluster, the Unix time of the kill, and the journal of its bank."""

    cluster_id: UUID
    at: float
    journal: Path


def say(text: str) -> None:
    print(text, flush=True)  # noqa: T201 - the result of the run


def cluster_in(
    directory: Path,
    bucket: Path | str,
    interval_s: int,
    brokers: int = BROKERS,
    more_options: Sequence[str] = (),
) -> DevCluster:
    """Return a cluster without tails that also uploads between its points, so that the two recovery targets differ."""
    settings = (
        f"tiering_restore_point_interval_ms={interval_s * 1000}",
        f"tiering_max_unuploaded_age_ms={interval_s * 300}",
        "tiering_tail_interval_ms=0",
        "tiering_offsets_snapshot_interval_ms=1000",
        "group.initial.rebalance.delay.ms=0",
        "log.cleaner.backoff.ms=1000",
    )
    options = [word for setting in settings for word in ("--config", setting)]
    return DevCluster(directory, brokers=brokers, options=(*options, "--bucket", str(bucket), *more_options))


def kill_everything(cluster: DevCluster) -> float:
    """Kill the supervisor and all brokers at once, and return the Unix time of the kill."""
    processes = [cluster.supervisor_pid, *map(cluster.wait_for_broker, range(BROKERS))]
    running = [psutil.Process(pid) for pid in processes[1:]]
    at = time.time()
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in reversed(processes):
            os.kill(pid, number)
    cluster.stop(kill=True)
    # A killed broker still completes its pending disk calls, which may create files.
    psutil.wait_procs(running, timeout=10)
    return at


def lose(cluster: DevCluster, journal: Path, after_s: float) -> Loss:
    """Run the bank, then kill the supervisor and all brokers at once, and delete their volumes."""
    cluster_id = UUID(
        AdminClient({"bootstrap.servers": cluster.bootstrap}).list_topics(timeout=60).cluster_id
    )
    with point_load.bank(cluster.bootstrap, journal):
        time.sleep(after_s)
        at = kill_everything(cluster)
    shutil.rmtree(cluster.data_dir)
    return Loss(cluster_id, at, journal)


def newest_findings(work: Path, loss: Loss, interval_s: int) -> list[str]:
    """Restore all uploads from a copy of the bucket, and check the transfers."""
    with tempfile.TemporaryDirectory(dir=work) as name:
        bucket, data = Path(name, "bucket"), Path(name, "data")
        shutil.copytree(work / "bucket", bucket)
        restore(bucket, data, loss.cluster_id, "--recovery-target", "newest", "--brokers", "1")
        with cluster_in(data, bucket, interval_s, brokers=1) as cluster:
            return point_load.check_transfers(cluster.bootstrap, set())[1]


def run(work: Path, rounds: int, interval_s: int, rng: random.Random) -> bool:
    """Print a line for each round, and return whether the run has passed."""
    bucket, data = work / "bucket", work / "data"
    with cluster_in(data, bucket, interval_s) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topics = [NewTopic(name, point_load.PARTITIONS, BROKERS) for name in point_load.TOPICS]
        for created in admin.create_topics(topics, operation_timeout=60).values():
            created.result()
        del admin
        with point_load.word_count(cluster.bootstrap, work / "streams-0"):
            loss = lose(cluster, work / "journal-0", 3 * interval_s)
    newest_failures = 0
    for number in range(1, rounds + 1):
        split = newest_findings(work, loss, interval_s)
        newest_failures += bool(split)
        # The report has whole seconds.
        age_s = (
            loss.at
            - asyncio.run(load_newest_point(DirectoryStore(bucket), loss.cluster_id)).taken_at_ms / 1000
        )
        point = restore(bucket, data, loss.cluster_id, "--recovery-target", "point")["point"]
        shutil.rmtree(bucket / str(loss.cluster_id))
        promised = point_load.committed_before(
            loss.journal, datetime.fromisoformat(point["time"]).timestamp()
        )
        with (
            cluster_in(data, bucket, interval_s) as cluster,
            point_load.word_count(cluster.bootstrap, work / f"streams-{number}") as streams,
        ):
            transfers, findings = point_load.check_transfers(cluster.bootstrap, promised)
            words, wrong_counts = point_load.check_word_counts(cluster.bootstrap, streams)
            findings += [*wrong_counts, *point["uncovered"]]
            if age_s > 2 * interval_s:
                findings.append("the point is older than two intervals")
            say(
                f"round {number}: the point was {age_s:.1f} s old; {transfers} transfers and {words} words: "
                f"{'; '.join(findings) or 'correct'}. Newest: {'; '.join(split) or 'correct'}"
            )
            if findings:
                return False
            if number < rounds:
                loss = lose(cluster, work / f"journal-{number}", rng.uniform(1, 2) * interval_s)
    say(f"{rounds} restores to a point were correct; {newest_failures} restores of all uploads were not")
    return newest_failures > 0


def main(argv: Sequence[str] | None = None) -> int:
    """Run and print; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--interval", type=int, default=6, help="seconds between two points")
    parser.add_argument("--keep", type=Path, help="use this new directory, and leave it in place")
    arguments = parser.parse_args(argv)
    with tempfile.TemporaryDirectory() as directory:
        work = arguments.keep or Path(directory)
        work.mkdir(exist_ok=True)
        return 0 if run(work, arguments.rounds, arguments.interval, random.Random()) else 1


if __name__ == "__main__":
    sys.exit(main())
