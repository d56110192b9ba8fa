"""Measures what a large cluster costs an API server: the real controller, and `simulated_brokers`.

The brokers hold their Leases from the beginning, while the topics are created. A "start" is therefore a broker's
lists and watches, without the elections of a restart. Times depend on the machine; requests and bytes do not.
"""

import asyncio
import contextlib
import multiprocessing
import os
import sys
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from multiprocessing.process import BaseProcess
from typing import NamedTuple

from tests.real import processes

from benchmarks.simulated_brokers import (
    CLUSTER_NAME,
    REAL_VIEWS,
    STARTING_AT_ONCE,
    Counters,
    CountingApi,
    Fleet,
    spawn,
)
from strandline_broker.seams.collector import raise_gc_threshold
from strandline_cluster.model import (
    CLUSTER,
    PARTITION_SET,
    SLICE_SIZE,
    TOPIC,
    Object,
    new_object,
    new_partition_set,
)
from strandline_cluster.partitions import placement
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import AlreadyExists, Unavailable
from strandline_cluster.views.cache import Change
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller

MAX_CHANGED_SHARE = 0.15
_ROLES = ("controller", "leases", "watches")
_COLUMNS = (
    "phase", "seconds", "requests", "failed", "MB received", "server CPU s", "controller CPU s", "brokers' CPU s",
    "live brokers declared dead",
)  # fmt: skip
_PROGRESS_INTERVAL_S = 60.0


def server_cpu_s() -> float:
    """Return the CPU seconds of the servers that `with_server` started beside this process."""
    own = set(processes.tree(os.getpid()))
    return processes.cpu_s([pid for pid in processes.tree(os.getppid())[1:] if pid not in own])


class Limits(NamedTuple):
    """The longest time for one phase and for the whole run. A phase that reaches a limit is reported as unfinished."""

    phase_s: float
    total_s: float


class Run:
    """One cluster, and its phases in order. `problems` lists what went wrong."""

    def __init__(self, kubeconfig: str, namespace: str, brokers: int, limits: Limits) -> None:
        self._shared = multiprocessing.get_context("spawn")
        self._fleet = Fleet(kubeconfig, namespace, brokers, self._shared.RawValue("i", -1))
        self._counters = {role: self._shared.RawValue(Counters) for role in _ROLES}
        self._store = KubernetesStore(CountingApi(kubeconfig, self._counters["controller"]), namespace)
        self._controller = Controller(
            self._store,
            CLUSTER_NAME,
            monotonic=time.monotonic,
            now_ms=lambda: time.time_ns() // 1_000_000,
            hooks=Hooks(notify=lambda _: None),
        )
        self._phase_limit_s = limits.phase_s
        self._deadline = time.monotonic() + limits.total_s
        self._processes: dict[str, BaseProcess] = {}
        self._declared_dead: set[int] = set()
        self.problems: list[str] = []
        self.values: dict[str, float] = {}
        """The results of the finished phases, for `benchmarks.experiments.api_server`."""

    async def run(self, partitions: int, listing: int, idle_s: float) -> None:
        """Print a table with one row for each phase. The start of `listing` brokers takes longest, so it comes last."""
        raise_gc_threshold()
        size, view = self._fleet.size, self._controller.view
        tasks: list[asyncio.Task[None]] = []
        print(f"| {' | '.join(_COLUMNS)} |\n{'|---' * len(_COLUMNS)}|", flush=True)
        try:
            async with self._phase("acquire", f"acquire {size} Leases and start the controller"):
                self._processes["leases"] = spawn("leases", self._fleet, self._counters["leases"])
                await self._until(lambda: self._counters["leases"].started == size)
                await self._create(new_object(CLUSTER, CLUSTER_NAME, {"replicas": size}))
                tasks.append(asyncio.create_task(self._controller.run()))
                await self._until(
                    lambda: CONSUMER_OFFSETS in view.topics and len(self._controller.live()) == size
                )
            if self.problems:
                return
            tasks.append(asyncio.create_task(self._note_deaths()))
            async with self._phase("create", f"create {partitions:,} partitions"):
                await self._create_topics(partitions // SLICE_SIZE)
            if self.problems:
                return
            await self._start(
                "connect", f"connect {size} brokers, of which {REAL_VIEWS} list all slices", REAL_VIEWS
            )
            async with self._phase("idle", "idle"):
                await asyncio.sleep(idle_s)
            await self._fail(size // 2)
            if listing:
                await self._start(
                    "start", f"start {size} brokers again, of which {listing} list all slices", listing
                )
            self._check_survivors()
            print(f"Lists of all slices by the real views: {self._counters['watches'].slice_lists}.")
        finally:
            for process in self._processes.values():
                process.kill()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._store.close()

    async def _create(self, obj: Object) -> None:
        while True:
            with contextlib.suppress(Unavailable):
                with contextlib.suppress(AlreadyExists):
                    await self._store.create(obj["kind"], obj)
                return

    async def _create_all(self, objects: Iterator[Object]) -> None:
        async def work() -> None:
            for obj in objects:
                await self._create(obj)

        await asyncio.gather(*(work() for _ in range(4)))

    async def _create_topics(self, count: int) -> None:
        """Let the controller create one topic, store the slices of the others, and let their Topics adopt them.

        The controller looks up each new topic by label, for which etcd before 3.4.31 makes the API server read all slices.
        """
        view = self._controller.view
        spec = {"clusterRef": {"name": CLUSTER_NAME}, "partitions": SLICE_SIZE, "replicas": 3}
        await self._create(new_object(TOPIC, "topic-0", spec))
        await self._until(lambda: "topic-0" in view.topics)
        brokers, load = tuple(self._controller.live().values()), placement.Load.of(view.partition_sets())

        def place(number: int) -> Object:
            part = new_partition_set(
                cluster=CLUSTER_NAME, topic_id=uuid.uuid4(), topic_name=f"topic-{number}", slice_index=0,
                config=view.topics["topic-0"].config, partitions=tuple(placement.assign(SLICE_SIZE, 3, brokers, load=load)),
            )  # fmt: skip
            load.replace((), [part])
            return part.to_object()

        await self._create_all(map(place, range(1, count)))
        await self._until(lambda: len(view.topics) > count)
        await self._create_all(new_object(TOPIC, f"topic-{number}", spec) for number in range(1, count))
        await self._until(lambda: sum(bool(topic.status) for topic in view.topic_objects()) == count)

    async def _start(self, key: str, name: str, listing: int) -> None:
        """Start the watches of all brokers, after stopping any that run."""
        probed, watches = self._controller.view.probed_slice, self._counters["watches"]
        fleet = self._fleet._replace(listing=listing, probed=probed.name if probed is not None else "")
        if (former := self._processes.pop("watches", None)) is not None:
            former.kill()
            former.join()
            fleet = fleet._replace(failed=self._shared.RawValue("i", -1))
        watches.started = 0
        async with self._phase(key, f"{name}, {STARTING_AT_ONCE} at a time"):
            self._processes["watches"] = spawn("watches", fleet, watches)
            began = time.monotonic()
            while watches.started < fleet.size:
                due = time.monotonic() + _PROGRESS_INTERVAL_S
                await self._until(lambda: watches.started == fleet.size or time.monotonic() > due)  # noqa: B023
                _note(f"{watches.started} brokers started in {time.monotonic() - began:.0f} s")

    async def _fail(self, broker_id: int) -> None:
        """Stop a broker's renewals, wait for the elections and the Topics' statuses, and describe the writes."""
        view = self._controller.view
        waiting = {
            part.name
            for part in view.partition_sets()
            if any(broker_id in state.isr_ids for state in part.partitions)
        }
        changed: list[str] = []
        last_write_at = began = time.monotonic()

        def note(change: Change) -> None:
            nonlocal last_write_at
            if change.kind == TOPIC:
                last_write_at = time.monotonic()
            elif change.kind == PARTITION_SET and change.substantial:
                changed.append(change.name)
                if not any(broker_id in state.isr_ids for state in change.new.partitions):  # type: ignore[union-attr]
                    waiting.discard(change.name)

        view.on_change(note)
        elected = "not all"
        async with self._phase("failure", "a broker fails"):
            self._fleet.failed.value = broker_id
            await self._until(lambda: not waiting)
            last_write_at = time.monotonic()
            elected = f"{last_write_at - began:.1f} s"
            self.values["elections_s"] = last_write_at - began
            await self._until(lambda: time.monotonic() > last_write_at + 5)
        slices = len(view.objects(PARTITION_SET))
        share = len(set(changed)) / slices
        if self._fleet.size >= 100 and share > MAX_CHANGED_SHARE:
            self.problems.append(f"the failure changed more than {MAX_CHANGED_SHARE:.0%} of the slices")
        _note(
            f"The failure changed {len(set(changed))} of {slices} slices ({share:.1%}) with {len(changed)} writes. "
            f"Elections complete, including the Lease of 10 s: {elected}."
        )

    async def _note_deaths(self) -> None:
        while True:
            self._declared_dead |= set(range(self._fleet.size)) - self._controller.live().keys()
            await asyncio.sleep(0.1)

    def _count_wrongly_dead(self) -> int:
        return len(self._declared_dead - {self._fleet.failed.value})

    def _check_survivors(self) -> None:
        # Simulated brokers never rejoin an ISR, so the slices show every verdict that had an effect.
        for part in self._controller.view.partition_sets():
            for state in part.partitions:
                self._declared_dead |= set(state.replicas).difference(state.isr_ids)
        print(f"\nLive brokers declared dead: {self._count_wrongly_dead()}.", flush=True)
        self.values["wrongly_dead"] = self._count_wrongly_dead()
        if self._count_wrongly_dead():
            self.problems.append("live brokers were declared dead")

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            if not all(process.is_alive() for process in self._processes.values()):
                raise RuntimeError("a process of the simulated brokers has exited")
            await asyncio.sleep(0.05)

    def _totals(self) -> list[float]:
        counts = (
            sum(getattr(counters, field) for counters in self._counters.values())
            for field in ("requests", "failures", "bytes")
        )
        brokers_cpu_s = processes.cpu_s(processes.tree(os.getpid())[1:])
        return [time.monotonic(), *counts, server_cpu_s(), time.process_time(), brokers_cpu_s]

    @contextlib.asynccontextmanager
    async def _phase(self, key: str, name: str) -> AsyncIterator[None]:
        before = self._totals()
        try:
            async with asyncio.timeout(min(self._phase_limit_s, self._deadline - time.monotonic())):
                yield
        except TimeoutError:
            view, started = self._controller.view, self._counters["watches"].started
            name += f" (unfinished: {len(self._controller.live())} live, {started} watching, {len(view.topics)} topics)"
            self.problems.append(name)
        seconds, requests, failures, size, *cpu_s = (
            after - earlier for after, earlier in zip(self._totals(), before, strict=True)
        )
        if name not in self.problems:
            self.values |= {
                f"{key}_s": seconds,
                f"{key}_requests_per_s": requests / seconds,
                f"{key}_mb_per_s": size / 1e6 / seconds,
                f"{key}_cores": cpu_s[0] / seconds,
            }
        self.values["failed_requests"] = self.values.get("failed_requests", 0) + failures
        cells = [name, f"{seconds:.0f}", f"{requests:,}", f"{failures:,}", f"{size / 1e6:,.0f}"]
        cells += [*(f"{used_s:.0f}" for used_s in cpu_s), str(self._count_wrongly_dead())]
        print(f"| {' | '.join(cells)} |", flush=True)


def _note(text: str) -> None:
    """Print a result or progress at once, outside the table."""
    print(text, file=sys.stderr, flush=True)
