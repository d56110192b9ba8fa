"""The times that the end-to-end tests measure on Kubernetes. `python -m e2e.outputs --measured` records them."""

from __future__ import annotations

from e2e.measured import MEASURES

from benchmarks.experiment import Experiment, Row

EXPERIMENT = Experiment(
    name="kubernetes",
    title="On Kubernetes",
    method=(
        "The end-to-end tests run a Cluster of three brokers with `Fsync` on three nodes, which share one machine with the "
        "control plane and the clients. Under load, two idempotent producers write 100 records/s each to six partitions "
        "with three replicas. A test fails if an acknowledged record is lost, duplicated or reordered."
    ),
    rows=tuple(Row(key, title, "s") for key, title in MEASURES.items()),
)
