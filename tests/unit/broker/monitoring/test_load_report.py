"""A broker measures the busy time of its event loop, and divides it among its replicas."""

from pathlib import Path
from types import SimpleNamespace
from uuid import UUID

import pytest

from strandline_broker.monitoring.load_report import MAX_REPLICAS, LoadReporter
from strandline_broker.seams.loop_time import LoopTime, TimedSelector


class Replica:
    topic_id = UUID(int=1).bytes
    bytes_in = bytes_out = replicated_in = replicated_out = transfers = 0

    def __init__(self, index, size=0, *, is_leader=True):
        self.index, self.is_leader, self.log = index, is_leader, SimpleNamespace(size_bytes=size)


def report(reporter, replicas, elapsed_s, busy_s):
    for start in range(0, len(replicas), 100):
        reporter.add(replicas[start : start + 100])
    return reporter.finish(LoopTime(elapsed_s, busy_s))


@pytest.mark.parametrize("schedstat", [None, "", "masked", "0 0 0\n"])
def test_only_a_wait_for_events_is_idle_time(tmp_path, schedstat):
    """The kernel reports no runnable time."""
    times = iter([100.0, 101.0, 104.0, 110.0])
    if schedstat is not None:
        (tmp_path / "schedstat").write_text(schedstat)
    with TimedSelector(lambda: next(times), str(tmp_path / "schedstat")) as selector:
        selector.select(0)
        selector.select(1e-6)
        assert selector.measure() == LoopTime(elapsed_s=10.0, busy_s=7.0)


def test_a_wait_for_a_processor_is_busy_time(tmp_path):
    """In each interval of 10 s the selector waits for 8 s. The kernel's counters do not start at zero."""
    times = iter([0.0, 1.0, 9.0, 10.0, 11.0, 19.0, 20.0, 21.0, 29.0, 30.0])
    schedstat = tmp_path / "schedstat"
    schedstat.write_text(f"{50 * 10**9} {50 * 10**9} 7\n")

    def busy_s_after(running_s, queued_s):
        selector.select(1e-6)
        schedstat.write_text(f"{running_s * 10**9} {queued_s * 10**9} 7\n")
        return selector.measure().busy_s

    with TimedSelector(lambda: next(times), str(schedstat)) as selector:
        assert busy_s_after(51, 50) == 2, "the loop ran for 1 s and was blocked for 1 s"
        assert busy_s_after(52, 58) == 2 + 9, "the loop ran for 1 s and was throttled for 8 s"
        assert busy_s_after(53, 69) == 2 + 9 + 10, "the load never exceeds 1"


def test_the_runnable_time_comes_from_the_kernel():
    """The selector waits for the whole interval, so only the kernel can report busy time."""
    real = Path("/proc/thread-self/schedstat")
    if not real.exists() or real.read_text().startswith("0 "):
        pytest.skip("this kernel has no scheduler statistics")
    times = iter([0.0, 0.0, 10.0, 10.0])
    with TimedSelector(lambda: next(times)) as selector:
        before = real.read_text()
        selector.select(0.001)
        while real.read_text() == before:  # the kernel updates the file at each tick and context switch
            pass
        assert selector.measure().busy_s > 0


def test_the_load_since_the_previous_report_is_divided_by_work():
    reporter, replicas = LoadReporter(), [Replica(0), Replica(1, is_leader=False), Replica(2)]
    replicas[2].transfers = 10**6
    assert report(reporter, replicas, 100, 90) is None
    replicas[0].transfers, replicas[1].replicated_in = 30_000, 500_000_000
    body = report(reporter, replicas, 110, 98)
    assert (body["seconds"], body["load"]) == (10, 0.8)
    assert [(row["partition"], row["leader"], row["load"]) for row in body["busiest"]] == [
        (0, True, 0.6),
        (1, False, 0.2),
    ]


def test_load_with_another_cause_does_not_make_a_quiet_partition_hot():
    reporter, replica = LoadReporter(), Replica(0)
    report(reporter, [replica], 0, 0)
    replica.transfers = 10
    body = report(reporter, [replica], 10, 10)
    assert body["load"] == 1
    assert body["busiest"][0]["load"] == pytest.approx(0.002)


def test_the_lists_are_limited_and_the_totals_are_complete():
    reporter, replicas = LoadReporter(), [Replica(index, size=index) for index in range(1000)]
    report(reporter, replicas, 0, 0)
    for replica in replicas:
        replica.transfers = 1000 - replica.index
    reporter.add(replicas[:100])  # This request was cancelled.
    body = report(reporter, replicas, 100, 50)
    assert [row["partition"] for row in body["busiest"]] == list(range(MAX_REPLICAS))
    assert [row["sizeBytes"] for row in body["largest"]] == list(range(999, 999 - MAX_REPLICAS, -1))
    assert (body["replicas"], body["sizeBytes"]) == (1000, sum(range(1000)))
