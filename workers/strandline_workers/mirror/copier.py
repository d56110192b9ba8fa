"""The copier of one mirror. It runs each step in its own loop, so that a lost cluster stops only the steps that need it.

The work is divided into *steps*, such as copying group offsets or saving checkpoints. `Copier.run` lists them with
their intervals. A step returns a `Problem` or None, and its last outcome is recorded under its name for the status. The
two steps named "source" and "target" are *surveys*, which read a cluster's metadata to find its topics and leaders.
`Records` copies the records themselves, continuously.

All durable state is stored in the target, so a copier can be restarted anywhere, and several may run at once. The
copier never changes the source.
"""

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from typing import Final

from strandline_broker.seams.clock import Clock, SystemClock
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.network import Network
from strandline_client.kafka.cluster import Cluster, for_each
from strandline_client.kafka.endpoint import Endpoint
from strandline_client.kafka.errors import RequestError
from strandline_cluster.validation.quantity import format_time
from strandline_workers.mirror import comparison, offsets, progress
from strandline_workers.mirror.acls import Acls
from strandline_workers.mirror.clusters import connect
from strandline_workers.mirror.errors import Side, problem_of
from strandline_workers.mirror.groups import Groups
from strandline_workers.mirror.promotion import Promotions
from strandline_workers.mirror.records import Records
from strandline_workers.mirror.resume import resume
from strandline_workers.mirror.spec import MirrorSpec
from strandline_workers.mirror.state import Mirror, Partition
from strandline_workers.mirror.status import (
    UNAVAILABLE,
    MirrorStatus,
    Problem,
    Reason,
    TopicStatus,
)
from strandline_workers.mirror.topics import Topics

Step = Callable[[], Awaitable[Problem | None]]
# The time between surveys. A survey may be requested earlier, but not before the minimum gap has passed.
_SURVEY_S: Final = 5.0
_MIN_SURVEY_GAP_S: Final = 0.25
# The interval of the steps that maintain topics and advance promotions.
_TICK_S: Final = 0.5
# The longest pause before a step is repeated while a cluster is unavailable.
_RETRY_S: Final = 1.0
# The intervals of the remaining steps.
_OFFSETS_S: Final = 2.0
_GROUPS_S: Final = 5.0
_ACLS_S: Final = 5.0
_RETENTION_S: Final = 10.0
_COMPARISON_S: Final = 30.0
# A running copier saves even an unchanged checkpoint every minute. After twice that time, it is reported as absent.
_NOT_RUNNING_MS: Final = 120_000
_SUBJECTS: Final = {"acls": "ACLs", "log start": "deleting records", "promotions": "group cut-over.state"}
"""The prefix of the message when a request of a step fails."""


class Copier:
    """Copies what a spec selects. Call `run`, or `inspect` followed by `close`."""

    def __init__(
        self,
        spec: MirrorSpec,
        source: Callable[[], Endpoint],
        target: Callable[[], Endpoint],
        *,
        target_cluster_id: str | None = None,
        network: Network | None = None,
        clock: Clock | None = None,
        rng: random.Random | None = None,
    ) -> None:
        """`source` and `target` are called again regularly to reload credentials. They may raise CommandError."""
        clock = clock or SystemClock()
        seams = network or LocalNetwork(), clock, rng or random.SystemRandom()
        self.mirror = Mirror(
            spec,
            connect(Side.SOURCE, source, *seams),
            connect(Side.TARGET, target, *seams, target_cluster_id),
            clock,
        )
        self.topics = Topics(self.mirror)
        self.groups = Groups(self.mirror)
        self.promotions = Promotions(self.mirror, self.topics, self.groups)
        self.acls = Acls(self.mirror, self.promotions.read_requests)

    @property
    def ready(self) -> bool:
        """Whether the copier has tried both clusters. Until then, the status lacks what earlier copiers have done."""
        attempted = self.mirror.attempted
        if "source" not in attempted or "target" not in attempted:
            return False
        return "promotions" in attempted or self.mirror.problem("target") is not None

    def update(self, spec: MirrorSpec) -> None:
        """Continue with a changed spec."""
        if spec != self.mirror.spec:
            if spec.acls != self.mirror.spec.acls:
                self.mirror.attempted.discard("acls")
            self.mirror.spec = spec
            for side in Side:
                self.topics.rediscover(side)

    def restrict(self, names: Collection[str]) -> None:
        """Copy the records of these topics only. ACLs still follow the whole spec."""
        self.mirror.only = names

    def remember_promoted(self, names: Collection[str]) -> None:
        """Never create these topics again, because an earlier copier of this mirror has seen them promoted."""
        self.mirror.promoted_names.update(names)

    def remember_promoted_by_target(self, names_by_target: dict[str, set[str]]) -> None:
        """Like `remember_promoted`, but only the entry with the target's cluster id applies."""
        self.mirror.promoted_by_target.update(names_by_target)

    def promoted_names(self) -> set[str]:
        """Return the topics that are known to be promoted, including those that were deleted or are no longer selected."""
        mirror = self.mirror
        return mirror.promoted_names | {name for name, topic in mirror.topics.items() if topic.promoted}

    async def run(self) -> None:
        """Copy until cancelled. Failures of either cluster appear in the status, and are retried."""
        mirror = self.mirror
        records = Records(
            mirror, lambda: progress.is_paused(mirror), lambda: self.topics.rediscover(Side.TARGET)
        )
        steps: list[tuple[str, Step, float]] = [
            ("topics", self._maintain_topics, _TICK_S),
            ("promotions", self.promotions.advance, _TICK_S),
            ("source ends", self._watch_source, _OFFSETS_S),
            ("target ends", lambda: offsets.watch_target(mirror), _SURVEY_S),
            ("log start", lambda: offsets.follow_log_start(mirror, mirror.following()), _SURVEY_S),
            ("retention", self._compare_log_starts, _RETENTION_S),
            ("checkpoints", lambda: offsets.save_checkpoints(mirror), _OFFSETS_S),
            ("groups", lambda: self.groups.copy(mirror.following()), _GROUPS_S),
            ("acls", self.acls.copy, _ACLS_S),
        ]
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._survey(mirror.source))
                tasks.create_task(self._survey(mirror.target))
                # Every other step needs the target's topics.
                while "target" not in mirror.attempted or mirror.problem("target"):  # noqa: ASYNC110
                    await asyncio.sleep(_MIN_SURVEY_GAP_S / 5)
                tasks.create_task(records.run())
                if mirror.spec.copy is None:
                    tasks.create_task(self._compare_regularly())
                for step in steps:
                    tasks.create_task(self._repeat(*step))
        finally:
            self.close()

    async def inspect(self) -> MirrorStatus:
        """Read both clusters once, change nothing, and return the status."""
        await self.discover()
        if self.mirror.problem("target") is not None:
            return self._status(math.inf)
        partitions = await self._inspect_partitions()
        not_running = _check_copier_runs(partitions, self.mirror.clock)
        status = self._status(math.inf)
        if not_running is None:
            return status
        return replace(status, problems=(*status.problems, not_running))

    async def _inspect_partitions(self) -> list[Partition]:
        """Run the steps once without their writes, and return the partitions of the following topics."""
        mirror = self.mirror
        await self._attempt("promotions", self.promotions.read_requests)
        partitions = [partition for topic in mirror.following() for partition in topic.existing]
        await for_each(partitions, lambda partition: resume(mirror, partition))
        if mirror.problem("source") is None:
            await self._attempt("groups", lambda: self.groups.copy(mirror.following(), write=False))
            await self._attempt("acls", lambda: self.acls.copy(write=False))
            await self._compare_log_starts()
            await self._compare()
            await self._watch_source()
        for partition in partitions:
            # One reading cannot show that the source is idle, so the idle time comes from the running copier's checkpoint.
            idle_ms = (partition.state.observed_ms or 0) - (partition.state.changed_ms or math.inf)
            partition.changed_at = partition.confirmed_at - idle_ms / 1000
        return partitions

    async def outcome(self) -> MirrorStatus:
        """Return the status immediately after a promotion, with all differences. Raises RequestError."""
        # Another copier may have stored the final checkpoints since this one has read them.
        await self.promotions.read_requests()
        status = self.status()
        shortened = {topic.name for topic in status.topics if topic.omitted_differences}
        topics = [topic for topic in self.mirror.handled() if topic.name in shortened]
        compared = await comparison.compare(
            self.mirror, self.groups, topics, final=True, timeout_s=_COMPARISON_S
        )
        current = {topic.name: texts for topic, texts in compared.differences.items()}

        def completed(topic: TopicStatus) -> TopicStatus:
            if topic.name not in current:
                return topic
            differences = tuple(sorted({*topic.differences, *current[topic.name]}))
            return replace(topic, differences=differences, omitted_differences=0)

        return replace(status, topics=tuple(map(completed, status.topics)))

    async def discover(self) -> None:
        """Find the topics of both clusters, and load their checkpoints."""
        clusters = self.mirror.source, self.mirror.target
        await asyncio.gather(*map(self._survey_once, clusters))
        await self.topics.load()

    def close(self) -> None:
        """Close the connections."""
        self.mirror.source.connections.close()
        self.mirror.target.connections.close()

    def status(self) -> MirrorStatus:
        """Return the current status, without a request."""
        return self._status(self.mirror.clock.monotonic())

    def _status(self, now: float) -> MirrorStatus:
        """Return the status with the problems that have lasted long enough to be reported at the time `now`.

        A running copier hides brief failures, because it retries them. `inspect` tries only once, so it passes
        `math.inf` to report every failure.
        """
        mirror = self.mirror
        problems: list[Problem] = []
        surveys_first = sorted(mirror.step_problems, key=lambda step: step not in ("source", "target"))
        for step in surveys_first:
            problem = mirror.step_problems[step].lasting(now)
            if problem is None:
                continue
            if problem.reason in UNAVAILABLE and any(other.reason == problem.reason for other in problems):
                continue  # An unavailable cluster fails every step, and is reported once.
            problems.append(problem)
        topics = tuple(progress.topic_status(mirror, topic, now) for topic in mirror.topics.values())
        if not topics and all(side in mirror.attempted and not mirror.problem(side) for side in Side):
            message = "the source has no selected topic that the copier may describe; check spec.topics and the ACLs"
            problems.append(Problem(Reason.TOPIC_NOT_FOUND, message))
        return MirrorStatus(
            mirror.clock.now_ms(),
            topics,
            tuple(problems),
            groups=len(self.groups.copied),
            groups_ahead=tuple(sorted(self.groups.ahead)),
            acls=self.acls.count,
            copied_bytes=mirror.copied_bytes,
        )

    async def _attempt(self, name: str, step: Step) -> None:
        """Run a step once, and record its outcome under `name`."""
        try:
            self.mirror.note(name, await step())
        except RequestError as error:
            if name == "acls" and progress.is_paused(self.mirror):
                return  # The step's current problem pauses the copy, and a failed request must not end that pause.
            self.mirror.note(name, problem_of(error, _SUBJECTS.get(name, "")))

    async def _repeat(self, name: str, step: Step, interval_s: float) -> None:
        while True:
            await self._attempt(name, step)
            problem = self.mirror.problem(name)
            is_unavailable = problem is not None and problem.reason in UNAVAILABLE
            await asyncio.sleep(min(interval_s, _RETRY_S) if is_unavailable else interval_s)

    async def _survey_once(self, cluster: Cluster) -> None:
        await self._attempt(cluster.side, lambda: self.topics.survey(cluster))

    async def _survey(self, cluster: Cluster) -> None:
        """Read a cluster's metadata regularly, and earlier if a request has failed or a step has marked it as stale."""
        while True:
            cluster.stale.clear()
            await self._survey_once(cluster)
            has_failed = self.mirror.problem(cluster.side) is not None
            await asyncio.sleep(_RETRY_S if has_failed else _MIN_SURVEY_GAP_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0 if has_failed else _SURVEY_S):
                    await cluster.stale.wait()

    async def _maintain_topics(self) -> None:
        await self.topics.load()
        await self.topics.maintain()

    async def _compare_regularly(self) -> None:
        while True:
            await asyncio.sleep(_COMPARISON_S)
            await self._compare()

    async def _compare(self) -> None:
        compared = await comparison.compare(self.mirror, self.groups, self.mirror.following(), final=False)
        for topic, differences in compared.differences.items():
            topic.differences = differences

    async def _compare_log_starts(self) -> None:
        # The other steps report an unavailable cluster, and a promotion compares again.
        await offsets.compare_log_starts(self.mirror, self.mirror.following())

    async def _watch_source(self) -> None:
        # The other steps report failures. After a promotion, the source may be gone.
        failures = await offsets.watch_source(self.mirror, self.mirror.handled())
        if failures:
            self.mirror.source.stale.set()


def _check_copier_runs(partitions: list[Partition], clock: Clock) -> Problem | None:
    """Return a problem if the newest checkpoint is so old that no copier can be running."""
    saved_ms = max((partition.saved.saved_ms or 0 for partition in partitions if partition.saved), default=0)
    if saved_ms and clock.now_ms() - saved_ms > _NOT_RUNNING_MS:
        message = f"no copier has saved a checkpoint since {format_time(saved_ms)}; start one"
        return Problem(Reason.COPIER_NOT_RUNNING, message)
    return None
