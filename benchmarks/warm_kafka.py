"""Runs Apache Kafka on cloud volumes, and gives its JIT compiler time to compile the request path.

The warm-up does not prove that Kafka is warm, because a JVM compiles again when the load changes. Each experiment
therefore records the *JIT share* of its own loads: the CPU of the compiler threads, relative to the brokers' other CPU.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from benchmarks import deployments, turns
from benchmarks.deployments import Deployment
from benchmarks.experiment import KAFKA, Workspace
from benchmarks.java_loads import SERVICES, STEADY

WARM_JIT_PERCENT = 5
"""Kafka is warm if its JIT share is below this."""
MAX_BUSY_PERCENT = 67
"""On a busier machine, Kafka's many threads wait for a processor, so its latency describes the machine."""
# The JIT compiler needs many requests. Higher rates would only make the requests larger.
_SECONDS_BY_LOAD = {STEADY: 150, SERVICES._replace(records_per_s=600): 210}
WARM_UP_S = sum(_SECONDS_BY_LOAD.values())


@contextmanager
def running(workspace: Workspace, *, in_files: bool = False) -> Iterator[Deployment]:
    """Start Kafka, warm it up, and run it for the duration of the block."""
    with deployments.on_cloud_volumes(KAFKA, workspace, in_files=in_files) as kafka:
        for load, seconds in _SECONDS_BY_LOAD.items():
            duration_s = workspace.seconds(seconds)
            with deployments.clients([kafka], load) as clients:
                send = partial(
                    clients.send, workspace.scaled(load.records_per_s * duration_s), load.records_per_s
                )
                turn = turns.measure(kafka.pids(), send, duration_s)
            print(f"Kafka's warm-up with {load.name}: JIT share of {turn.jit_percent:.0f}%", flush=True)
        yield kafka
