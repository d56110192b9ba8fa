"""The workload of a nemesis run, which uses librdkafka and aiokafka at the same time.

- `nemesis` is written by idempotent `acks=all` producers of both libraries, tailed by both, and repeatedly reread.
- `nemesis-acks-1` is acknowledged by the leader alone, and its lost records are counted.
- `nemesis-groups` is read by consumer groups that commit offsets (`group_load`).
"""

from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

from tests.checks.history import UNREPLICATED, check
from tests.crash.ack_watch import AckWatch
from tests.crash.aiokafka_load import AiokafkaLoad
from tests.crash.group_load import GroupLoad
from tests.crash.kill_load import Load, Plan, create_topic_of
from tests.crash.nemesis_report import NemesisOutcome
from tests.crash.rereader import Rereader

TOPIC = "nemesis"


@dataclass(frozen=True, slots=True)
class LoadPlan:
    """The size of the workload."""

    seed: int = 0
    partitions: int = 6
    replicas: int = 3
    min_isr: int = 2
    records_per_s: int = 250
    """The total rate of all producers."""
    groups: bool = True


class NemesisLoad:
    """All clients. Call `start`, and call `finish` after all faults are healed."""

    def __init__(self, bootstrap: str, plan: LoadPlan, folder: Path) -> None:
        share = max(10, plan.records_per_s // 5)
        durable = Plan(
            seed=plan.seed,
            partitions=plan.partitions,
            producers=2,
            records_per_s=share,
            topic=TOPIC,
            replicas=plan.replicas,
            min_isr=plan.min_isr,
            segment_bytes=1 << 20,
        )
        relaxed = replace(durable, topic=f"{TOPIC}-acks-1", producers=1, acks="1")
        for topic in (durable, relaxed):
            create_topic_of(bootstrap, topic)
        folder.mkdir(parents=True, exist_ok=True)
        self._durable = Load(bootstrap, durable, folder)
        self._relaxed = Load(bootstrap, relaxed)
        self._aiokafka = AiokafkaLoad(bootstrap, durable, self._durable.history, share)
        self._rereader = Rereader(bootstrap, TOPIC, plan.partitions, f"{plan.seed}/rereader")
        self._groups = (
            GroupLoad(bootstrap, folder, plan.seed, share / 2, plan.replicas) if plan.groups else None
        )
        self.watch = AckWatch(self._durable.history)

    def start(self) -> None:
        """Start the clients."""
        if self._groups is not None:
            self._groups.start()
        for part in (self._durable, self._relaxed, self._aiokafka, self._rereader):
            part.start()

    def finish(self) -> None:
        """Deliver and consume all records, then read the logs back."""
        self._aiokafka.finish_producing()
        for load in (self._durable, self._relaxed):
            load.finish()
        if self._groups is not None:
            self._groups.finish()
        self._rereader.finish()
        for load in (self._durable, self._relaxed):
            load.read_everything()
        ends: dict[int, int] = {}
        for read in self._durable.history.final:
            ends[read.partition] = max(ends.get(read.partition, 0), read.offset + 1)
        self._aiokafka.finish_reading(ends)
        self._rereader.seen.check(self._durable.history.final)

    def abandon(self) -> None:
        """Signal all clients to stop after a failure of the harness, without waiting for them."""
        for part in (self._durable, self._relaxed, self._aiokafka, self._rereader):
            part.abandon()
        if self._groups is not None:
            self._groups.abandon()

    def judge(self, outcome: NemesisOutcome) -> None:
        """Record the observations and all violations."""
        outcome.verdicts["acks=all"] = check(self._durable.history)
        outcome.verdicts["acks=1"] = check(self._relaxed.history, tolerated=UNREPLICATED)
        for part in (self._durable, self._relaxed, self._aiokafka):
            outcome.findings += part.findings
        seen = self._rereader.seen
        outcome.findings += seen.findings
        outcome.counts |= {"passes": self._rereader.passes, "records re-read": seen.reads}
        errors: Counter[str] = outcome.client_errors
        for counts in (self._durable, self._relaxed, self._aiokafka, self._rereader):
            errors.update(counts.client_errors)
        if self._groups is not None:
            verdict = self._groups.verdict
            outcome.findings += self._groups.findings
            outcome.findings += verdict.examples
            outcome.counts |= {
                "delivered to groups": verdict.delivered,
                "commits": verdict.commits,
                "committed offsets read": verdict.reads,
            }
            errors.update({f"group: {text}": count for text, count in self._groups.counts.errors.items()})
        outcome.counts["aiokafka producers"] = self._aiokafka.producers
