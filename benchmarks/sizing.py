"""Works out the example clusters of the sizing guide from measured values, by the steps of that guide."""

import math
from collections.abc import Mapping

from tests.real import slow_volume

from benchmarks.experiments.api_server import SUPPORTED_BROKERS
from benchmarks.java_loads import HEAVY, SERVICES

Figures = dict[str, float | None]
"""Values by their name in a template. None means that the value, or one that it depends on, is not measured."""

_REPLICAS = 3
_PLANNED_SHARE = 0.5
"""The share of a core and of a volume's throughput that a broker should use."""
_WRITES_PER_APPEND = 2
"""A small append goes to the journal and to its segment."""
_GROUPS = 3
_COMPRESSED_SHARE = 0.5
_RECORD_BYTES = 1000
_EXTRAPOLATED_RECORDS_PER_S = {"large": 200_000, "trillion": 1e12 / 86_400}


def examples(measured: Mapping[str, float | None]) -> Figures:
    """Return the busy cores, the writes and the brokers of each example."""
    small_bytes_per_s = SERVICES.records_per_s * SERVICES.shape.value_bytes
    figures = _size("small", measured["side-by-side.services_fsync_cores"], small_bytes_per_s)

    # The CPU of a cluster that fell behind is that of a lower rate.
    cores = measured["cloud.Fsync.heavy_cores"] if measured["cloud.Fsync.heavy_kept_up"] else None
    medium_bytes_per_s = HEAVY.records_per_s * HEAVY.shape.value_bytes
    figures |= _size("medium", cores, medium_bytes_per_s)
    figures["medium_s_per_gb"] = None if cores is None else cores / medium_bytes_per_s * 1e9

    s_per_gb = _full_batches_s_per_gb(measured)
    for name, records_per_s in _EXTRAPOLATED_RECORDS_PER_S.items():
        bytes_per_s = records_per_s * _RECORD_BYTES
        cores = None if s_per_gb is None else s_per_gb * bytes_per_s / 1e9
        figures |= _size(name, cores, bytes_per_s * _COMPRESSED_SHARE)
    return figures


def _full_batches_s_per_gb(measured: Mapping[str, float | None]) -> float | None:
    total = 0.0
    for role, count in {"leader": 1, "follower": _REPLICAS - 1, "consumer": _GROUPS}.items():
        cost = measured[f"cost-per-gb.java_lz4_{role}"]
        if cost is None:
            return None
        total += count * cost
    return total


def _size(name: str, cores: float | None, stored_bytes_per_s: float) -> Figures:
    written_bytes_per_s = stored_bytes_per_s * _REPLICAS * _WRITES_PER_APPEND
    brokers = clusters = None
    if cores is not None:
        busy_volumes = written_bytes_per_s / slow_volume.BYTES_PER_S
        brokers = max(_REPLICAS, math.ceil(max(cores, busy_volumes) / _PLANNED_SHARE))
        clusters = math.ceil(brokers / SUPPORTED_BROKERS)
    return {
        f"{name}_cores": cores,
        f"{name}_volume_mb_per_s": written_bytes_per_s / 1e6,
        f"{name}_brokers": brokers,
        f"{name}_clusters": clusters,
    }
