"""The experiments, in the order of docs/benchmarks.md. Each module defines one `EXPERIMENT`."""

from benchmarks.experiments import (
    cloud_volume,
    cold_reads,
    compacted_uploads,
    failover,
    kubernetes,
    large_group,
    many_clients,
    mirror,
    one_broker,
    partitions,
    restore_points,
    scale_down,
    share_groups,
    small_records,
    steady_state,
    three_brokers,
    validation,
)

EXPERIMENTS = tuple(
    module.EXPERIMENT
    for module in (
        many_clients,
        cloud_volume,
        steady_state,
        one_broker,
        three_brokers,
        small_records,
        validation,
        share_groups,
        failover,
        scale_down,
        cold_reads,
        compacted_uploads,
        restore_points,
        mirror,
        partitions,
        large_group,
        kubernetes,
    )
)
