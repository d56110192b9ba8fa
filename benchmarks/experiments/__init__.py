"""The experiments, in the order of docs/benchmarks.md. Each module defines one `EXPERIMENT`."""

from benchmarks.experiments import (
    cold_reads,
    compacted_uploads,
    failover,
    kubernetes,
    large_group,
    one_broker,
    partitions,
    restore_points,
    scale_down,
    share_groups,
    small_records,
    steady_state,
    three_brokers,
)

EXPERIMENTS = tuple(
    module.EXPERIMENT
    for module in (
        steady_state,
        one_broker,
        three_brokers,
        small_records,
        share_groups,
        failover,
        scale_down,
        cold_reads,
        compacted_uploads,
        restore_points,
        partitions,
        large_group,
        kubernetes,
    )
)
