"""Scale a cluster up and down under load: `python -m tests.crash.scaling_run`.

`strandline scale --wait` takes `strandline dev` from 3 brokers to 5, 3, 2 and 3 while the clients of `nemesis_load` run.
During these steps a leader is killed, the bucket is temporarily unavailable, and the supervisor is killed with its
controller. Finally, all records are read back, the brokers are stopped, and the replicas' files are compared. The exit
status is 1 if a record was lost, duplicated or reordered, if a step did not finish, or if replicas differ.
"""

import argparse
import logging
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.crash.cluster_state import Snapshot, wait_until_well
from tests.crash.faults import Site, kill_leader
from tests.crash.nemesis import WELL_S, run_program, say
from tests.crash.nemesis_cluster import NemesisCluster
from tests.crash.nemesis_load import TOPIC, LoadPlan, NemesisLoad
from tests.crash.nemesis_report import NemesisOutcome
from tests.crash.replica_logs import compare_all
from tests.crash.storm_check import Place
from tests.real.ports import reserve_ports

STEP_S = 240.0
"""The time limit for one step, which allows for a busy machine."""
BEGUN_S = 60.0
"""The time limit until the first partition moves."""
AWAY_S = 6.0
"""The duration of the bucket outage."""


@dataclass(frozen=True, slots=True)
class Step:
    """A change to `brokers` brokers. The fault is injected once partitions have begun to move."""

    brokers: int
    fault: str = ""


STEPS = (Step(5), Step(3, "kill leader"), Step(2, "bucket away"), Step(3, "kill controller"))


@dataclass(frozen=True, slots=True)
class ScalingPlan:
    """The parameters of a run. Topics have two replicas, so that two brokers are enough."""

    first: int = 3
    steps: tuple[Step, ...] = STEPS
    load: LoadPlan = field(default_factory=lambda: LoadPlan(replicas=2, min_isr=1))

    @property
    def most(self) -> int:
        """The largest number of brokers during the run."""
        return max(self.first, *(step.brokers for step in self.steps))


class Bucket:
    """A directory bucket that is reached through a symbolic link, which a fault can break."""

    def __init__(self, folder: Path) -> None:
        self.link = folder / "bucket"
        self._real = folder / "bucket.real"
        self._real.mkdir(parents=True)
        self.link.symlink_to(self._real)

    @contextmanager
    def away(self) -> Iterator[None]:
        """Make the bucket unavailable during the block."""
        self._lead_to("nowhere")
        try:
            yield
        finally:
            self._lead_to(self._real)

    def _lead_to(self, target: str | Path) -> None:
        other = self.link.with_name("bucket.next")
        other.symlink_to(target)
        other.replace(self.link)


def run(
    plan: ScalingPlan,
    folder: Path,
    *,
    options: tuple[str, ...] = (),
    say: Callable[[str], None] = lambda _: None,
) -> NemesisOutcome:
    """Run one plan in a new directory."""
    outcome = NemesisOutcome(plan.load.seed)
    started = time.monotonic()
    bucket = Bucket(folder)
    cluster = NemesisCluster(
        folder / "cluster",
        brokers=plan.first,
        port=reserve_ports(plan.most, http=True),
        options=(
            *("--config", f"offsets.topic.num.partitions={plan.load.partitions}"),
            *("--bucket", str(bucket.link)),
            *options,
        ),
    )
    cluster.brokers = plan.most
    with cluster:
        load = NemesisLoad(cluster.bootstrap, plan.load, folder / "clients")
        load.start()
        try:
            before = plan.first
            for step in plan.steps:
                outcome.findings += take(step, before, cluster, bucket, load, plan, say)
                before = step.brokers
                if outcome.findings:
                    break
            else:
                load.finish()
                load.judge(outcome)
                # Writes have stopped, so every replica must now catch up.
                outcome.findings += wait_until_well(cluster.store_file, before, WELL_S)
        finally:
            load.abandon()
        state = cluster.state()
        outcome.logs = cluster.tail()
        cluster.stop()
        compared = compare_all(
            {broker: cluster.data_path(broker) for broker in range(before)},
            {place: found.replicas for place, found in state.partitions.items()},
            state.compacted,
        )
        outcome.findings += [f"divergent replicas: {finding}" for finding in compared.findings]
        outcome.counts |= {"partitions compared": compared.partitions, "batches compared": compared.batches}
    if outcome.ok:
        outcome.logs = ""
    outcome.duration_s = time.monotonic() - started
    return outcome


def take(
    step: Step,
    before: int,
    cluster: NemesisCluster,
    bucket: Bucket,
    load: NemesisLoad,
    plan: ScalingPlan,
    say: Callable[[str], None],
) -> list[str]:
    """Perform one step and return the violations."""
    begun = time.monotonic()
    replicas = _replicas(cluster.state())
    command = _scale(cluster, step.brokers)
    try:
        if step.fault and not _moves(cluster, command, replicas):
            return [f"{before} -> {step.brokers}: nothing moved that {step.fault} could disturb"]
        if step.fault == "kill leader":
            kill_leader(Site(cluster, TOPIC), random.Random(plan.load.seed))
        elif step.fault == "kill controller":
            cluster.kill_supervisor()
            command.communicate()  # the command reports that `strandline dev` has exited
            cluster.start()
            command = _scale(cluster, step.brokers)
        elif step.fault:
            with bucket.away():
                time.sleep(AWAY_S)
        shown, _ = command.communicate(timeout=STEP_S)
    except subprocess.TimeoutExpired:
        command.kill()
        shown, _ = command.communicate()
        return [f"{before} -> {step.brokers} brokers takes more than {STEP_S:.0f} s:\n{shown}"]
    finally:
        command.kill()
    took_s = time.monotonic() - begun
    if command.returncode:
        return [f"{before} -> {step.brokers} brokers failed:\n{shown}"]
    load.watch.update()
    gap_s = load.watch.longest_gap(range(plan.load.partitions), begun, time.monotonic())
    say(
        f"{before} -> {step.brokers} brokers: {took_s:.1f} s, longest time of a partition without an acknowledged write "
        f"{gap_s:.2f} s{f' ({step.fault} meanwhile)' if step.fault else ''}"
    )
    left = sorted(set(cluster.state().leases) - set(range(step.brokers)))
    running = [broker for broker in range(step.brokers, plan.most) if cluster.any_pid(broker) is not None]
    return [
        *(f"broker {broker} is still known" for broker in left),
        *(f"broker {broker} still runs" for broker in running),
        *wait_until_well(cluster.store_file, step.brokers, WELL_S),
    ]


def _scale(cluster: NemesisCluster, brokers: int) -> subprocess.Popen[str]:
    program = [sys.executable, "-m", "strandline_cli", "scale", str(brokers), "--wait"]
    return subprocess.Popen(
        [*program, "--data-dir", str(cluster.data_dir)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def _replicas(state: Snapshot) -> dict[Place, set[int]]:
    return {place: set(found.replicas) for place, found in state.partitions.items()}


def _moves(cluster: NemesisCluster, command: subprocess.Popen[str], before: dict[Place, set[int]]) -> bool:
    """Wait until a partition moves; return False if none did before the command ended.

    A small partition can move between two polls, so replicas that differ from `before` count too.
    """
    deadline = time.monotonic() + BEGUN_S
    while time.monotonic() < deadline and command.poll() is None:
        state = cluster.state()
        if _replicas(state) != before or any(one.adding or one.target for one in state.partitions.values()):
            return True
        time.sleep(0.01)
    return False


def main() -> None:
    """Run from the command line."""
    # clients log every connection failure, and the counts already include those
    logging.basicConfig(level=logging.CRITICAL)
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--rounds", type=int, default=1, help="times that all steps are taken")
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--records-per-s", type=int, default=250, help="by all producers together")
    parser.add_argument("--data-dir", type=Path, help="kept when given; must not exist")
    parser.add_argument("--option", action="append", default=[], help="passed on to strandline dev")
    arguments = parser.parse_args()
    load = LoadPlan(
        seed=arguments.seed,
        partitions=arguments.partitions,
        replicas=2,
        min_isr=1,
        records_per_s=arguments.records_per_s,
    )
    plan = ScalingPlan(steps=STEPS * arguments.rounds, load=load)
    say(f"seed {load.seed}")

    def scale() -> NemesisOutcome:
        with tempfile.TemporaryDirectory(prefix="strandline-scaling-") as scratch:
            return run(plan, arguments.data_dir or Path(scratch), options=tuple(arguments.option), say=say)

    run_program(scale)


if __name__ == "__main__":
    main()
