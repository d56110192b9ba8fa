"""Lose a cluster with tails under load, and measure the loss: `python -m tests.crash.tail_run --rounds 5`.

Three brokers have the intervals of production.yaml, and run the clients of `tail_load` and the bank of `point_load`. Each
round kills everything at a random moment after the first tail, and deletes the volumes and the cluster store. The
cluster that is restored to `Point` is the next round's victim.

The *seconds lost* run from the oldest acknowledgement that is missing after the restore to the kill. The exit status is 1
if they exceed 15, if the restore's report claims less, or if a transaction is split. `--tail-interval 0` therefore fails.
"""

import argparse
import json
import random
import re
import shutil
import sys
import tempfile
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash import point_load, tail_load
from tests.crash.point_run import BROKERS, Loss, lose, say
from tests.crash.restore_run import restore
from tests.crash.tail_load import COMMIT, RECORD, Contents
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

MAX_LOST_S = 15
LIFETIME_RANGE_S = (20, 35)
"""How long a cluster runs after its first tail. It exceeds `MAX_LOST_S`, so that tail alone cannot pass."""
TRANSACTION = "transaction"
_RELEVANT_LINE = re.compile(r"warning|error|restore point|\btails?\b", re.IGNORECASE)
_MAX_LOG_LINES = 12


class Outcome(NamedTuple):
    """The fate of one acknowledged record, offset commit or transaction."""

    kind: str
    age_s: float
    """The time from its acknowledgement to the kill."""
    has_survived: bool


class Setup(NamedTuple):
    """The size of the load, and the brokers' intervals. The defaults are those of production.yaml."""

    partitions: int
    """Those of the plain producer's topic."""
    tail_interval_s: int = 10
    point_interval_s: int = 300


class Summary(NamedTuple):
    """The result of all rounds."""

    losses_s: list[float]
    failures: int
    """The number of rounds with a finding."""


class Rig:
    """A bucket, and one cluster after another in the same data directory."""

    def __init__(self, work: Path, setup: Setup) -> None:
        self._work, self._setup = work, setup
        self._bucket, self._data = work / "bucket", work / "data"
        self._journal = work / "clients"
        self._former = Contents({}, {})
        """What the previous restore has brought back."""

    def cluster(self) -> DevCluster:
        settings = (
            f"tiering_restore_point_interval_ms={self._setup.point_interval_s * 1000}",
            f"tiering_tail_interval_ms={self._setup.tail_interval_s * 1000}",
            "min.insync.replicas=2",
        )
        options = [word for setting in settings for word in ("--config", setting)]
        return DevCluster(self._data, brokers=BROKERS, options=(*options, "--bucket", str(self._bucket)))

    def create_topics(self, cluster: DevCluster) -> None:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topics = [NewTopic(name, point_load.PARTITIONS, BROKERS) for name in point_load.TOPICS]
        topics.append(NewTopic(tail_load.TOPIC, self._setup.partitions, BROKERS))
        for created in admin.create_topics(topics, operation_timeout=60).values():
            created.result()

    def lose(self, cluster: DevCluster, lifetime_s: float) -> Loss:
        """Run the load for this time after the first tail, and lose the cluster."""
        bank_journal = self._work / "bank"
        for journal in (self._journal, bank_journal):
            journal.unlink(missing_ok=True)
        for log in self._data.glob("broker-*/broker.log"):
            link = self._work / f"{log.parent.name}.log"
            link.unlink(missing_ok=True)
            link.hardlink_to(log)
        with tail_load.clients(cluster.bootstrap, self._journal, self._setup.partitions):
            wait_for(lambda: any(self._bucket.glob("*/points/*.point")), cluster.tail, interval_s=0.5)
            # Tails begin after the first point that covers all partitions, which a restored cluster may have to repeat.
            if self._setup.tail_interval_s:
                wait_for(lambda: any(self._bucket.glob("*/tails/*.tail")), cluster.tail, interval_s=0.5)
            return lose(cluster, bank_journal, lifetime_s)

    def logged_problems(self) -> list[str]:
        """Return the last warnings of the lost brokers, and what they logged about points and tails."""
        lines = []
        for log in sorted(self._work.glob("broker-*.log")):
            relevant = filter(_RELEVANT_LINE.search, log.read_text(errors="replace").splitlines())
            lines += [f"  {log.stem}: {line[:300]}" for line in list(relevant)[-_MAX_LOG_LINES:]]
        return lines

    def restore(self, loss: Loss) -> dict:
        """Restore to `Point`, delete the lost cluster's objects, and return what the report says about the point."""
        report = restore(self._bucket, self._data, loss.cluster_id, "--recovery-target", "point")
        shutil.rmtree(self._bucket / str(loss.cluster_id))
        return report["point"]

    def examine(self, cluster: DevCluster, loss: Loss) -> tuple[list[Outcome], list[str]]:
        """Return the fate of each acknowledgement, and what is wrong with the restored data apart from its age."""
        _, findings = point_load.check_transfers(cluster.bootstrap, set())
        contents = tail_load.read_contents(cluster.bootstrap, self._setup.partitions)
        if not self._former.values.items() <= contents.values.items():
            findings.append("records of the previous restore are missing")
        self._former = contents
        acks = tail_load.read_journal(self._journal)
        outcomes = [Outcome(ack.kind, loss.at - ack.at, contents.has(ack)) for ack in acks]
        return outcomes + _transaction_outcomes(cluster, loss), findings


def _transaction_outcomes(cluster: DevCluster, loss: Loss) -> list[Outcome]:
    debits = point_load.read_topic(cluster.bootstrap, "debits")
    restored_ids = {json.loads(message.value())["id"] for message in debits}
    return [
        Outcome(TRANSACTION, loss.at - at, restored_ids.issuperset(ids))
        for at, ids in point_load.read_journal(loss.journal)
    ]


def lost_s(outcomes: Sequence[Outcome]) -> float:
    return max((outcome.age_s for outcome in outcomes if not outcome.has_survived), default=0.0)


def judge_loss(outcomes: Sequence[Outcome], reported_s: float) -> list[str]:
    """Return what is wrong with the extent of a loss. `reported_s` is the age of the time in the restore's report."""
    findings = []
    if lost_s(outcomes) > MAX_LOST_S:
        findings.append(f"more than {MAX_LOST_S} s are lost")
    if lost_s(outcomes) > reported_s:
        findings.append("acknowledgements from before the reported time are missing")
    required_kinds = {outcome.kind for outcome in outcomes if outcome.age_s > MAX_LOST_S}
    if unproven := {RECORD, COMMIT, TRANSACTION} - required_kinds:
        findings.append(f"the load had no {' or '.join(sorted(unproven))} early enough to prove anything")
    return findings


def describe(outcomes: Sequence[Outcome], kind: str) -> str:
    of_kind = [outcome for outcome in outcomes if outcome.kind == kind]
    survivors = sum(outcome.has_survived for outcome in of_kind)
    return f"{survivors} of {len(of_kind)} {kind}s ({lost_s(of_kind):.1f} s lost)"


def run(rig: Rig, rounds: int, rng: random.Random) -> Summary:
    """Lose and restore the cluster, and print two lines for each round."""
    with rig.cluster() as cluster:
        rig.create_topics(cluster)
        loss = rig.lose(cluster, rng.uniform(*LIFETIME_RANGE_S))
    losses_s, failures = [], 0
    for number in range(1, rounds + 1):
        point = rig.restore(loss)
        reported_s = loss.at - datetime.fromisoformat(point["time"]).timestamp()
        with rig.cluster() as cluster:
            outcomes, findings = rig.examine(cluster, loss)
            findings += [*judge_loss(outcomes, reported_s), *point["uncovered"]]
            losses_s.append(lost_s(outcomes))
            failures += bool(findings)
            say(
                f"kill {number}: {losses_s[-1]:.1f} s lost; the report says {point['time']}, "
                f"{reported_s:.1f} s before the kill: {'; '.join(findings) or 'correct'}"
            )
            say("  restored " + ", ".join(describe(outcomes, kind) for kind in (RECORD, COMMIT, TRANSACTION)))
            if findings:
                say("\n".join(rig.logged_problems()))
            if number < rounds:
                loss = rig.lose(cluster, rng.uniform(*LIFETIME_RANGE_S))
    say(f"{rounds - failures} of {rounds} restores were correct; at most {max(losses_s):.1f} s were lost")
    return Summary(losses_s, failures)


def main(argv: Sequence[str] | None = None) -> int:
    """Run and print; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--partitions", type=int, default=1000, help="of the plain producer's topic")
    parser.add_argument("--tail-interval", type=int, default=10, help="seconds between two tails")
    parser.add_argument("--point-interval", type=int, default=300, help="seconds between two points")
    parser.add_argument("--keep", type=Path, help="use this new directory, and leave it in place")
    options = parser.parse_args(argv)
    with tempfile.TemporaryDirectory() as directory:
        work = options.keep or Path(directory)
        work.mkdir(exist_ok=True)
        rig = Rig(work, Setup(options.partitions, options.tail_interval, options.point_interval))
        return 1 if run(rig, options.rounds, random.Random()).failures else 0


if __name__ == "__main__":
    sys.exit(main())
