"""The load that a cluster of the supported size puts on the Kubernetes API server. `benchmarks.fleet` has the phases."""

import json
import os
import subprocess
import sys

from tests.real.kafka.kafka_jars import REPOSITORY

from benchmarks.experiment import Experiment, IncompleteError, Row, System, Values, Workspace

SUPPORTED_BROKERS, SUPPORTED_PARTITIONS = 32, 10_000
_IDLE_S = 30
_LIMIT_S = 200
_EXISTING_SERVER_VARIABLES = ("KUBECONFIG", "STRANDLINE_TEST_KUBECONFIG", "K8S_LAB")
_PHASES = {
    "create": "create the topics",
    "idle": "idle",
    "failure": "a broker fails",
    "start": "all brokers start",
}


def measure(_system: System, workspace: Workspace) -> Values:
    """Run the simulated cluster on a new API server, even if the environment names an existing one."""
    workspace.directory.mkdir(parents=True)
    output = workspace.directory.resolve() / "values.json"
    command = [
        *(sys.executable, "-m", "tests.real.servers.with_server", "kubernetes"),
        *(sys.executable, "-m", "benchmarks.api_server"),
        f"--brokers={SUPPORTED_BROKERS}",
        f"--partitions={workspace.scaled(SUPPORTED_PARTITIONS)}",
        f"--idle={workspace.seconds(_IDLE_S)}",
        f"--total={_LIMIT_S}",
        f"--output={output}",
    ]
    variables = {name: value for name, value in os.environ.items() if name not in _EXISTING_SERVER_VARIABLES}
    with subprocess.Popen(command, cwd=REPOSITORY, env=variables) as process:
        try:
            status = process.wait()
        finally:
            process.terminate()  # SIGKILL would leave the servers running.
    measured = json.loads(output.read_text()) if output.exists() else {}
    values = {row.key: measured[row.key] for row in EXPERIMENT.rows if row.key in measured}
    if status:
        raise IncompleteError(values)
    return values


def _rows(phase: str, title: str) -> tuple[Row, ...]:
    return (
        Row(f"{phase}_s", f"{title}: duration", "s"),
        Row(f"{phase}_requests_per_s", f"{title}: requests", "per second"),
        Row(f"{phase}_mb_per_s", f"{title}: responses and events", "MB/s"),
        Row(f"{phase}_cores", f"{title}: CPU of the API server and etcd", "cores"),
    )


EXPERIMENT = Experiment(
    name="api-server",
    title="Load on the API server",
    method=(
        f"The cluster has {SUPPORTED_BROKERS} brokers and {SUPPORTED_PARTITIONS:,} partitions, in topics of 100 partitions "
        "with three replicas. The API server, etcd (without fsync) and the operator's controller are real. **The brokers "
        "are simulated.** Each renews a Lease with a healthy broker's certificate and reports, and sends a broker's lists "
        "and watches, but holds no records and changes no ISR."
    ),
    rows=(
        *(row for phase, title in _PHASES.items() for row in _rows(phase, title)),
        Row("elections_s", "from the failure to the last election", "s"),
        Row("failed_requests", "failed requests", "count"),
        Row("wrongly_dead", "live brokers declared dead", "count"),
    ),
    measure=measure,
    suites={"page": (System("simulated"),)},
    limit_s=_LIMIT_S + 100,
)
