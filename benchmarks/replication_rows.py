"""The table of experiments on three brokers: what runs, on which systems, and what its rows are called."""

from __future__ import annotations

from benchmarks import availability, moving, replicated_loads, small_records
from benchmarks.experiments import Metric
from benchmarks.replicated import ClusterExperiment

REPLICATED, FSYNC = "Strandline Replicated", "Strandline Fsync"
KAFKA, KAFKA_FSYNC = "Kafka", "Kafka flush=1"
SHORT, KAFKA_SHORT = "Strandline lease 3 s", "Kafka session 3 s"
ENCRYPTED = "Strandline encrypted"

_BOTH_PROMISES = frozenset({REPLICATED, KAFKA, FSYNC, KAFKA_FSYNC})
# What encryption between brokers costs, beside REPLICATED.
_LOADS = _BOTH_PROMISES | {ENCRYPTED}
_PAGE_CACHE = frozenset({REPLICATED, KAFKA})
# What is on the disk changes little about a failover: once is enough, with Strandline's default.
_STOPPED = frozenset({REPLICATED, KAFKA, SHORT, KAFKA_SHORT})
_KILLED = _STOPPED | {FSYNC}


def _failover_metrics(what: str, target: str) -> tuple[Metric, ...]:
    return (
        Metric("failover_median_s", f"{what} to acknowledged writes, median", "s", budget=target),
        Metric("failover_max_s", f"{what} to acknowledged writes, worst", "s", budget=target),
        Metric("election_median_s", f"{what} to new leaders, median", "s"),
        Metric("failed_records", f"{what}: records failed", "records", budget="0"),
    )


def _produce_metrics(what: str) -> tuple[Metric, ...]:
    return (
        Metric("leader_s_per_gb", f"{what}: CPU of the leader", "s/GB"),
        Metric("follower_s_per_gb", f"{what}: CPU of a follower", "s/GB"),
        Metric("brokers_s_per_gb", f"{what}: CPU of all three brokers", "s/GB"),
        Metric(
            "mb_per_s", f"{what}: throughput with the load on the same cores", "MB/s", lower_is_better=False
        ),
    )


def _request_metrics(what: str) -> tuple[Metric, ...]:
    return (
        Metric("leader_us_per_request", f"{what}: CPU of the leader", "us/request"),
        Metric("follower_us_per_request", f"{what}: CPU of a follower", "us/request"),
        Metric("requests_per_s", f"{what}: rate", "requests/s", lower_is_better=False),
        Metric("p50_us", f"{what}: latency p50", "us"),
        Metric("p99_us", f"{what}: latency p99", "us"),
        Metric("p999_us", f"{what}: latency p99.9", "us"),
    )


def _small_metrics(what: str, per_s: int) -> tuple[Metric, ...]:
    paced = f"{what}, {small_records.PACED_SHARE * per_s:,.0f} a second"
    return (
        Metric("records_per_s", f"{what}: most", "records/s", lower_is_better=False, budget=f"{per_s:,}"),
        Metric("cpu_s_per_million", f"{what}: CPU of all three brokers", "s/million", budget="Kafka's / 4"),
        Metric("paced_records_per_s", f"{paced}: reached", "records/s", lower_is_better=False),
        Metric("paced_cpu_s_per_million", f"{paced}: CPU of all three brokers", "s/million"),
        Metric("p50_ms", f"{paced}: latency p50", "ms"),
        Metric("p99_ms", f"{paced}: latency p99", "ms", budget="10"),
    )


def _move_metrics(what: str, target: str) -> tuple[Metric, ...]:
    return (
        Metric("moved_s", f"{what}: time until in sync", "s"),
        Metric("p99_before_ms", f"{what}: p99 of produce before", "ms"),
        Metric("p99_during_ms", f"{what}: meanwhile", "ms"),
        Metric("p99_after_ms", f"{what}: afterwards", "ms"),
        Metric("p99_ratio", f"{what}: meanwhile / before", "ratio", budget=target),
    )


EXPERIMENTS = (
    ClusterExperiment(
        "kill",
        "failover after kill -9 of the leader",
        availability.kill_leader,
        _failover_metrics("kill -9 of a leader", "1 (Strandline)"),
        _KILLED,
    ),
    ClusterExperiment(
        "stop",
        "failover after SIGSTOP of the leader",
        availability.stop_leader,
        _failover_metrics("SIGSTOP of a leader", "lease or session + 1"),
        _STOPPED,
    ),
    ClusterExperiment(
        "roll",
        "rolling restart",
        availability.rolling_restart,
        (
            Metric("failed_records", "rolling restart: records failed", "records", budget="0"),
            Metric(
                "longest_gap_ms",
                "rolling restart: longest time without an acknowledgement on a partition",
                "ms",
                budget="300",
            ),
            Metric("quiet_gap_ms", "the same before the restart", "ms"),
            Metric("total_s", "rolling restart: all three brokers", "s"),
            Metric("one_broker_s", "rolling restart: SIGTERM to full in-sync replicas, one broker", "s"),
        ),
        _BOTH_PROMISES,
    ),
    ClusterExperiment(
        "rejoin",
        "back in all in-sync replicas after kill -9",
        availability.rejoin,
        (
            Metric("rejoin_s", "kill -9 of a follower that is behind, to full in-sync replicas", "s"),
            Metric("caught_up_mb", "of this the follower had missed", "MB"),
        ),
        _PAGE_CACHE,
    ),
    ClusterExperiment(
        "scale",
        "from 3 to 5, 3, 2 and 3 brokers under load",
        availability.scale_in_turn,
        (
            Metric("failed_records", "3, 5, 3, 2, 3 brokers: records failed", "records", budget="0"),
            Metric(
                "longest_gap_ms",
                "3, 5, 3, 2, 3 brokers: longest time without an acknowledgement on a partition",
                "ms",
                budget="500",
            ),
            Metric("slowest_step_s", "3, 5, 3, 2, 3 brokers: the slowest step", "s", budget="60"),
        ),
        frozenset({REPLICATED, FSYNC}),
    ),
    ClusterExperiment(
        "move",
        "a partition of 1.2 GB moves under load",
        moving.move,
        _move_metrics("moving 1.2 GB", "1.5"),
        _BOTH_PROMISES,
    ),
    ClusterExperiment(
        "move-unlimited",
        "the same without the automatic speed limit",
        moving.move_unlimited,
        _move_metrics("moving 1.2 GB, unlimited", ""),
        frozenset({REPLICATED, FSYNC}),
    ),
    ClusterExperiment(
        "produce-1mb",
        "produce at factor 3, ~1 MB batches",
        replicated_loads.produce_large,
        _produce_metrics("produce, ~1 MB batches"),
        _LOADS,
    ),
    ClusterExperiment(
        "produce-16kb",
        "produce at factor 3, 16 KB batches",
        replicated_loads.produce_small,
        _produce_metrics("produce, 16 KB batches"),
        _LOADS,
    ),
    ClusterExperiment(
        "without-keys",
        "records of 100 bytes without keys",
        small_records.without_keys,
        _small_metrics("without keys", small_records.WITHOUT_KEYS_PER_S),
        _PAGE_CACHE,
    ),
    ClusterExperiment(
        "with-keys",
        "records of 100 bytes, spread evenly by key",
        small_records.with_keys,
        _small_metrics("with keys", small_records.WITH_KEYS_PER_S),
        _PAGE_CACHE,
    ),
    ClusterExperiment(
        "saturated",
        "one-record produce at factor 3, saturated",
        replicated_loads.one_record_saturated,
        _request_metrics("one-record produce, saturated"),
        _LOADS,
    ),
    ClusterExperiment(
        "alone",
        "one-record produce at factor 3, alone",
        replicated_loads.one_record_alone,
        _request_metrics("one-record produce, alone"),
        _LOADS,
    ),
    ClusterExperiment(
        "idle",
        "three brokers at rest",
        replicated_loads.idle,
        (
            Metric("rss_mb", "idle memory of three brokers, RSS", "MB"),
            Metric("pss_mb", "idle memory of three brokers, PSS", "MB"),
            Metric("controller_pss_mb", "idle memory of the controller, PSS", "MB"),
            Metric("idle_cpu_percent", "idle CPU of three brokers", "% of a core"),
            Metric("controller_idle_cpu_percent", "idle CPU of the controller", "% of a core"),
        ),
        _PAGE_CACHE,
    ),
)
