"""Measures one case of background work on a new cluster, and describes the table of results."""

import ctypes
import os
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from tests.real import processes
from tests.real.children import Child, Shared, run_in_real_time
from tests.real.clients import topics

from benchmarks import deployments
from benchmarks.experiment import Experiment, Row, System, Values, Workspace
from benchmarks.housekeeping import clients
from benchmarks.housekeeping.cases import CASES, TOPIC, Case, Scale
from benchmarks.housekeeping.production import Production, running

_TIMER_S = 0.01


class _Stalls(Shared):
    """How late a timer with real-time priority fired. A virtual machine can stall as a whole, which spoils a run."""

    _fields_ = (("longest_s", ctypes.c_double),)


def _watch_for_stalls(stalls: _Stalls) -> None:
    run_in_real_time(os.getpid())
    stalls.await_start()
    while True:
        due_at = time.monotonic() + _TIMER_S
        time.sleep(_TIMER_S)
        stalls.longest_s = max(stalls.longest_s, time.monotonic() - due_at)


def _measure(case_type: type[Case], scale: Scale, system: System, workspace: Workspace) -> Values:
    if workspace.quick:
        scale = scale.shortened()
    case, began_at = case_type(scale), time.monotonic()

    def report(step: str) -> None:
        print(f"{system.label}: {step} after {time.monotonic() - began_at:.0f} s", flush=True)

    with ExitStack() as stack:
        stalls = stack.enter_context(Child(_watch_for_stalls, _Stalls).running())
        production = stack.enter_context(running(system, workspace, scale.brokers, case.broker_config()))
        topics.create(production.deployment.cluster, TOPIC, scale.partitions)
        report("the brokers are ready")
        load: clients.LoopProbe | clients.Applications
        if scale.brokers == 1:
            load = stack.enter_context(clients.loop_probe(production, scale.partitions))
        else:
            load = stack.enter_context(clients.applications(production, case.rates))
        production.write_to_all(TOPIC, scale.partitions)
        report("the clients are running")
        case.prepare(production)
        report("the measured time begins")
        production.bucket.is_started = True
        if not workspace.quick:
            # A real bucket takes no CPU from the brokers. On a busy machine, this policy would starve it.
            os.sched_setscheduler(production.bucket.server_pid, os.SCHED_IDLE, os.sched_param(0))
        pids = production.deployment.pids()

        load.begin()
        stalls.is_started = True
        before = _read_counters(production, pids)
        case.run(production)
        growth = {key: count - before[key] for key, count in _read_counters(production, pids).items()}
        rates = {key: growth[key] / growth["seconds"] for key in ("cores", "machine_percent", "iops")}
        levels = {
            "journals": deployments.count_journals(production.deployment.cluster),
            "rss_mb": production.deployment.rss_mb(),
            "stall_ms": 1000 * stalls.longest_s,
        }
        latencies = load.end()
        return {**latencies, **case.compare(load.samples), **growth, **rates, **levels}


def _read_counters(production: Production, pids: list[int]) -> Values:
    bucket = production.bucket
    return {
        "seconds": time.monotonic(),
        "cores": processes.cpu_s(pids),
        "machine_percent": 100 * processes.machine_cpu_s() / (os.cpu_count() or 1),
        "iops": statistics.fmean(device.reads + device.writes for device in production.deployment.devices),
        "requests": bucket.all_requests,
        "deletions": bucket.deletions,
        "segments": bucket.stored_segments,
        "points": bucket.stored_points,
        "tails": bucket.stored_tails,
    }


_STATISTICS = ("p50", "p99", "p99.9", "max")


def _latency_rows(key: str, title: str) -> Iterator[Row]:
    for name in _STATISTICS:
        yield Row(f"{key}_{name}_ms", f"{title}: {name}", "ms")
        yield Row(f"between_{key}_{name}_ms", f"{title}: {name} between tails", "ms")
    yield Row(f"{key}_count", f"{title}: samples", "count")
    yield Row(f"between_{key}_count", f"{title}: samples between tails", "count")


_ROWS = (
    *_latency_rows("record", "record"),
    *_latency_rows("commit", "offset commit"),
    *_latency_rows("transaction", "transaction on three leaders"),
    *_latency_rows("single", "transaction on one leader"),
    *_latency_rows("loop", "loop delay"),
    Row("loop_pauses", f"loop delays over {clients.PAUSE_LIMIT_MS} ms", "count"),
    Row("loop_cpu_ms", "most CPU of the broker during one delay", "ms"),
    Row("cores", "CPU of the brokers", "cores"),
    Row("between_cores", "CPU of the brokers between tails", "cores"),
    Row("rss_mb", "resident memory of a broker", "MB"),
    Row("requests", "requests to the bucket", "count"),
    Row("deletions", "requests to delete", "count"),
    Row("segments", "uploaded or merged segments", "count"),
    Row("points", "restore points", "count"),
    Row("tails", "tails", "count"),
    *(Row(f"tail_{name}_ms", f"from a tail's time until it is stored: {name}", "ms") for name in _STATISTICS),
    Row("tail_count", "from a tail's time until it is stored: samples", "count"),
    Row("iops", "requests to each volume", "IOPS"),
    Row("journals", "volumes with a journal", "count"),
    Row("machine_percent", "load of the machine", "%"),
    Row("stall_ms", "longest stall of the machine", "ms"),
    Row("seconds", "measured time", "s"),
)
_APPLICATIONS = (
    "Three brokers and their Java clients are 1 ms of round trip apart. Each second has 75 records of 20 KB for six busy "
    "partitions, 25 records of 1 KB for all partitions, five offset commits and three transactions. Latency runs from the "
    "time at which an operation is due. Only the case `tails` takes tails, and it has ten commits and nine transactions."
)
_PROBE = (
    "One broker leads all partitions, and receives about 100 records of 1 KB a second. The loop delay is the time of an "
    f"ApiVersions request, which follows the previous response by {clients.PROBE_GAP_MS} ms."
)


def of_case(name: str, scale: Scale) -> Experiment:
    """Return the experiment for one of `CASES`. All cases have the same title, method and rows."""
    return Experiment(
        name=name,
        title=f"Housekeeping with {scale.partitions:,} partitions, in cycles of {scale.interval_s} s",
        method=(
            "The settings are the defaults of a Cluster, with TLS, SCRAM, ACLs, simulated cloud volumes and a simulated S3 "
            f"over HTTPS. {_PROBE if scale.brokers == 1 else _APPLICATIONS}"
        ),
        rows=_ROWS,
        measure=partial(_measure, CASES[name], scale),
    )
