"""The time that a cluster with tails loses when only its bucket survives. `tests/crash/tail_run.py` has the steps."""

import random
import statistics

from tests.crash import tail_run

from benchmarks.experiment import FSYNC, Experiment, Row, System, Values, Workspace

_ROUNDS = 5
_SETUP = tail_run.Setup(partitions=300)


def measure(_system: System, workspace: Workspace) -> Values:
    """Lose and restore one cluster repeatedly. A wrong restore is counted, so that the page shows it."""
    workspace.directory.mkdir(parents=True, exist_ok=True)
    rig = tail_run.Rig(workspace.directory, _SETUP._replace(partitions=workspace.scaled(_SETUP.partitions)))
    summary = tail_run.run(rig, workspace.scaled(_ROUNDS), random.Random())
    return {
        "median_s": statistics.median(summary.losses_s),
        "max_s": max(summary.losses_s),
        "failures": summary.failures,
    }


EXPERIMENT = Experiment(
    name="disaster",
    title="The loss in a disaster",
    method=(
        f"Three brokers take a tail every {_SETUP.tail_interval_s} s, which is the default. The bucket is a directory. "
        f"Clients write to {_SETUP.partitions} partitions, commit offsets and run transactions. At a random time after the "
        "first tail, all processes are killed, and the volumes and the metadata are deleted. The cluster is restored with "
        f"`recoveryTarget: Point`, and is then lost again, {_ROUNDS} times in all. The loss is the time from the oldest "
        "missing acknowledgement to the kill."
    ),
    rows=(
        Row("median_s", "loss, median", "s"),
        Row("max_s", "loss, largest", "s"),
        Row("failures", f"restores that split a transaction or lost over {tail_run.MAX_LOST_S} s", "count"),
    ),
    measure=measure,
    suites={"page": (FSYNC,)},
    limit_s=1500,
)
