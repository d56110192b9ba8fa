"""The experiments, in the order in which they run. The most important ones come first."""

from benchmarks.experiments import (
    api_server,
    cloud,
    cost_per_gb,
    disaster,
    disturbances,
    export,
    failover,
    old_cluster,
    one_broker,
    production,
    restore_points,
    side_by_side,
    small_records,
    table,
)

EXPERIMENTS = (
    *production.EXPERIMENTS,
    cloud.EXPERIMENT,
    side_by_side.EXPERIMENT,
    cost_per_gb.EXPERIMENT,
    small_records.EXPERIMENT,
    failover.EXPERIMENT,
    old_cluster.EXPERIMENT,
    disaster.EXPERIMENT,
    api_server.EXPERIMENT,
    one_broker.EXPERIMENT,
    *disturbances.EXPERIMENTS,
    restore_points.EXPERIMENT,
    export.EXPERIMENT,
    table.EXPERIMENT,
    table.COMMIT_EXPERIMENT,
)
