"""The CPU of both sync modes and of Kafka, from clusters that run at the same time (see `benchmarks.turns`)."""

import os
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from benchmarks import deployments, java_loads, turns, warm_kafka
from benchmarks.deployments import Deployment
from benchmarks.experiment import (
    FSYNC,
    REPLICATED,
    Experiment,
    IncompleteError,
    Row,
    System,
    Values,
    Workspace,
    prefixed,
)
from benchmarks.java_clients import Services
from benchmarks.java_loads import SERVICES, STEADY, Load
from benchmarks.turns import Turn

LOADS = (STEADY, SERVICES)
_KAFKA = "kafka"
_MODES = {"fsync": FSYNC, "replicated": REPLICATED}
_TURN_S = 2
_ROUNDS, _QUICK_ROUNDS = 6, 2
_WARM_UP_TURNS = 3
_MAX_WARM_UP_PASSES = 5


def measure(_system: System, workspace: Workspace) -> Values:
    """Measure all three clusters. The key of a value names its load and its cluster."""
    values: Values = {}
    try:
        with ExitStack() as stack:
            running = {_KAFKA: stack.enter_context(workspace.share(warm_kafka.running))}
            for name, system in _MODES.items():
                own_workspace = replace(workspace, directory=workspace.directory / name)
                running[name] = stack.enter_context(deployments.on_cloud_volumes(system, own_workspace))
            for load in LOADS:
                with deployments.clients(list(running.values()), load) as clients:
                    values |= prefixed(load.name, summarize(take_turns(running, clients, load, workspace)))
    except Exception as error:
        raise IncompleteError(values) from error
    return values


def take_turns(
    running: Mapping[str, Deployment], clients: Services, load: Load, workspace: Workspace
) -> dict[str, list[Turn]]:
    """Warm the clusters up with these clients, and return the turns of each. A busy JIT compiler gets more time."""
    turn_s = workspace.seconds(_TURN_S)
    os.sync()
    take_turn_by_name = {}
    for index, (name, deployment) in enumerate(running.items()):
        send = partial(clients.send, workspace.scaled(load.records_per_s * turn_s), load.records_per_s, index)
        take_turn = partial(turns.measure, deployment.pids(), send, turn_s)
        take_turn_by_name[name] = take_turn
        for _ in range(workspace.scaled(_MAX_WARM_UP_PASSES)):
            warm_up = turns.mean([take_turn() for _ in range(_WARM_UP_TURNS)])
            if warm_up.jit_percent < warm_kafka.WARM_JIT_PERCENT:
                break
    return turns.alternate(take_turn_by_name, _QUICK_ROUNDS if workspace.quick else _ROUNDS)


def summarize(turns_by_name: Mapping[str, Sequence[Turn]]) -> Values:
    """Return the CPU of each cluster, and its ratio to Kafka's."""
    values = {"jit_percent": turns.mean(turns_by_name[_KAFKA]).jit_percent}
    for name, taken in turns_by_name.items():
        mean, ratio = turns.mean(taken), turns.ratio(taken, turns_by_name[_KAFKA])
        values[f"{name}_cores"] = mean.cores
        values[f"{name}_machine_percent"] = mean.machine_percent
        values[f"{name}_ratio"] = ratio.value
        values[f"{name}_error"] = ratio.standard_error
    return values


def _rows(load: str) -> list[Row]:
    rows = [Row(f"{load}_jit_percent", f"{load}: Kafka's JIT share", "%")]
    for name in (*_MODES, _KAFKA):
        rows += [
            Row(f"{load}_{name}_cores", f"{load}, {name}: CPU of three brokers", "cores"),
            Row(f"{load}_{name}_ratio", f"{load}, {name}: CPU relative to Kafka", "ratio"),
            Row(f"{load}_{name}_error", f"{load}, {name}: standard error of that ratio", "ratio"),
            Row(f"{load}_{name}_machine_percent", f"{load}, {name}: load of the machine", "%"),
        ]
    return rows


EXPERIMENT = Experiment(
    name="side-by-side",
    title="CPU beside Kafka",
    method=(
        "The speed of a virtual machine drifts. The three clusters therefore run at the same time, and each takes "
        f"{_ROUNDS} turns of {_TURN_S} s at each load. Before that, Kafka runs the load until it is warm, for at most "
        f"{_MAX_WARM_UP_PASSES * _WARM_UP_TURNS * _TURN_S} s more."
        f"\n\n{java_loads.describe(*LOADS)}"
    ),
    rows=tuple(row for load in LOADS for row in _rows(load.name)),
    measure=measure,
    suites={"page": (System("all", is_kafka=True),)},
    shares_kafka=True,
    limit_s=800,
)
