"""The CPU of both forms and of Kafka, measured at the same time. `python -m benchmarks.side_by_side` records it."""

from __future__ import annotations

from benchmarks.experiment import Experiment, Row
from benchmarks.experiments import production

TURN_S = 2
WARM_UP_S = 3
JVM_PASS_S = 75
"""How long each kind of load runs in one pass of Kafka's warm-up."""
MAX_JVM_PASSES = 6
WARM_JIT_SHARE = 0.05
"""Kafka is warm when JIT compilation adds less than this share to its CPU."""


def _rows(name: str) -> tuple[Row, ...]:
    return (
        Row(f"{name}_per_s", f"{name}: load", "records/s"),
        Row(f"{name}_installed_cores", f"{name}: CPU of three brokers", "cores"),
        Row(f"{name}_kafka_cores", f"{name}: CPU of Kafka's three brokers", "cores"),
        Row(f"{name}_kafka_compiler_cores", f"{name}: Kafka's JIT compilation, not counted", "cores"),
        Row(f"{name}_to_kafka", f"{name}: CPU relative to Kafka", "ratio"),
        Row(f"{name}_to_kafka_error", f"{name}: standard error of that ratio", "ratio"),
        Row(f"{name}_machine_percent", f"{name}: load of the machine with the costliest cluster", "%"),
    )


EXPERIMENT = Experiment(
    name="side-by-side",
    title="Side by side with Kafka",
    method=(
        "The speed of a shared machine drifts between runs. In this experiment, a compiled cluster, an uncompiled cluster "
        f"and Kafka therefore run at the same time, and take turns of {TURN_S} s at the loads of "
        f"*{production.EXPERIMENT.title}*. The rates are lower, so that the machine has spare CPU. In each round, every "
        "cluster gets the same records with the same timing. A cluster's CPU is counted during its own turns, without "
        "its controller and JIT compilation."
        "\n\n"
        f"Kafka first runs both kinds of load until JIT compilation adds less than {WARM_JIT_SHARE:.0%} to its CPU, for at "
        f"most {2 * MAX_JVM_PASSES * JVM_PASS_S // 60} minutes. It has its default durability in both columns, and its "
        f"memory is mostly its fixed heap. New clients send to each cluster for {WARM_UP_S} s before the first round. "
        "In *idle*, the clients of *small* stay connected and send no records. The other rows include this fixed cost. "
        "The standard error describes the rounds of one run, and not the difference between two starts. "
        "**Where Kafka's JIT compiler is still busy, Kafka is not fully warm, and the ratio favors Strandline.**"
    ),
    rows=(
        *(row for load in production.LOADS for row in _rows(load.name)),
        Row("idle_installed_cores", "idle: CPU of three brokers", "cores"),
        Row("idle_kafka_cores", "idle: CPU of Kafka's three brokers", "cores"),
        Row("idle_installed_rss_mb", "resident memory of a broker", "MB"),
        Row("idle_kafka_rss_mb", "resident memory of a Kafka broker", "MB"),
        Row("uncompiled_factor", "CPU of an uncompiled installation, mean of the three loads", "factor"),
        Row("profile_kernel", "services: the kernel", "% of CPU"),
        Row("profile_openssl", "services: OpenSSL", "% of CPU"),
        Row("profile_python", "services: Python's runtime and third-party extension modules", "% of CPU"),
        Row("profile_compiled", "services: Strandline's compiled code", "% of CPU"),
        Row("profile_other", "services: other libraries", "% of CPU"),
    ),
)
