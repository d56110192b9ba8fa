"""Trials and searches against a simulated cluster, on virtual time."""

import math
from collections import deque
from dataclasses import dataclass, field

import pytest

from strandline_cli.perf.latencies import Latencies
from strandline_cli.perf.load import Load
from strandline_cli.perf.report import Report
from strandline_cli.perf.search import Outcome, search
from strandline_cli.perf.trial import ClientEvents, ClientSetup, Limit, Measurement, Trial


@dataclass
class Simulation:
    """One queue that serves `capacity` records a second, and delivers each of them 10 ms later."""

    capacity: float = 1e6
    queue_limit: int = 100_000
    send_cost_s: float = 0.0
    pause: tuple[float, float] = (0, 0)
    throttled_from: float = math.inf
    stop_at: float = math.inf
    deliveries: dict[int, int] = field(default_factory=dict)
    """How often a record arrives, by id, unless it arrives once."""
    rejected_id: int | None = None
    now: float = 0.0
    sent: int = 0
    _free_at: float = 0.0
    _queue: deque[tuple[float, int]] = field(default_factory=deque)
    _errors: dict[int, str] = field(default_factory=dict)

    def send(self) -> int | None:
        if len(self._queue) >= self.queue_limit:
            return None
        self.sent += 1
        self.now += self.send_cost_s
        self._free_at = max(self._free_at, self.now) + 1 / self.capacity
        if self.pause[0] <= self._free_at < self.pause[1]:
            self._free_at = self.pause[1]
        if self.sent == self.rejected_id:
            self._errors[self.sent] = "disk full"
        else:
            self._queue += [(self._free_at + 0.01, self.sent)] * self.deliveries.get(self.sent, 1)
        return self.sent

    def receive(self, timeout_s: float) -> list[int]:
        arrival = self._queue[0][0] if self._queue else math.inf
        self.now = max(self.now, min(arrival, self.now + timeout_s))
        record_ids = []
        while self._queue and self._queue[0][0] <= self.now:
            record_ids.append(self._queue.popleft()[1])
        return record_ids

    def poll(self) -> ClientEvents:
        errors, self._errors = self._errors, {}
        return ClientEvents(errors, self.now > self.throttled_from)

    def is_drained(self) -> bool:
        return not self._queue

    def measure(self, rate: int, *, fail_fast: bool = True) -> Measurement:
        result = Measurement(rate, duration_s=5, target_p99_ms=100)
        Trial(self, result, lambda: self.now, fail_fast=fail_fast).run(
            lambda: self.now > self.stop_at, lambda _: None
        )
        return result

    def report(self, rate: int | None = None, max_records: int = 10**6) -> dict:
        if rate:
            outcome = Outcome.of_single(self.measure(rate, fail_fast=False))
        else:
            outcome = search(self.measure, first_rate=100, duration_s=5, max_records=max_records)
        return Report(Load("t", 1, 1, 100), 1, outcome, is_search=not rate, headroom={}).to_json()


def test_percentiles_are_within_a_percent_and_unknown_without_records():
    latencies = Latencies()
    assert latencies.percentile_ms(99) is None
    for latency_ms in range(1000):
        latencies.add(latency_ms / 1000)
    for percent, exact_ms in ((50, 499), (99, 989), (100, 999)):
        assert exact_ms <= latencies.percentile_ms(percent) <= 1.01 * exact_ms


def test_a_healthy_cluster_carries_the_rate():
    report = Simulation().report(200)
    (trial,) = report["trials"]
    assert (report["sustainedRate"], report["limitedBy"], report["failure"]) == (200, None, None)
    assert trial["records"]["received"] == 1000
    assert trial["seconds"] == pytest.approx(5, abs=0.1)
    assert trial["latencyMs"]["p99"] == pytest.approx(10, rel=0.02)


@pytest.mark.parametrize("queue_limit", [8, 100_000])
def test_a_pause_shows_in_the_p99_even_if_the_producer_accepts_nothing_meanwhile(queue_limit):
    report = Simulation(pause=(1, 3), queue_limit=queue_limit).report(200)
    assert 1900 < report["trials"][0]["latencyMs"]["p99"] < 2050
    assert report["limitedBy"] == "cluster"
    assert "exceeds the 100 ms" in report["failure"]


def test_lost_records_are_not_offset_by_duplicates():
    report = Simulation(deliveries={7: 0, 1000: 0, 9: 3}).report(200)
    records = report["trials"][0]["records"]
    assert (records["lost"], records["duplicates"], report["sustainedRate"]) == (2, 2, None)
    assert "lost 2 acknowledged records" in report["failure"]


@pytest.mark.parametrize("queue_limit", [20, 100_000])
def test_a_cluster_that_never_returns_ends_the_trial_and_has_lost_nothing(queue_limit):
    report = Simulation(pause=(1, 1e9), queue_limit=queue_limit).report(200)
    (trial,) = report["trials"]
    assert trial["records"]["lost"] == 0
    assert 30_000 < trial["latencyMs"]["p99"] < 41_000
    assert "did not arrive in time" in report["failure"]


def test_a_rejected_record_fails_a_search_that_had_a_result():
    report = Simulation(rejected_id=600).report()
    assert [trial["result"] for trial in report["trials"]] == ["ok", "incomplete"]
    assert report["failure"] == "1 record could not be written: disk full"


@pytest.mark.parametrize(
    ("settings", "limit"),
    [
        ({"capacity": 1000}, Limit.CLUSTER),
        ({"capacity": 1000, "queue_limit": 50}, Limit.CLUSTER),
        ({"capacity": 1000, "pause": (1, 2)}, Limit.CLUSTER),
        ({"send_cost_s": 0.001}, Limit.TOOL),
    ],
)
def test_a_search_finds_the_capacity_and_whose_it_is(settings, limit):
    report = Simulation(**settings).report()
    assert 790 < report["sustainedRate"] <= 1000
    assert (report["limitedBy"], report["failure"]) == (limit, None)


def test_a_search_goes_down_and_may_find_no_rate():
    assert 25 <= Simulation(capacity=80).report()["sustainedRate"] < 80
    report = Simulation(capacity=10).report()
    assert report["sustainedRate"] is None
    assert report["failure"]


@pytest.mark.parametrize("max_records", [500, 1700, 4000])
def test_a_search_stays_within_its_bytes(max_records):
    cluster = Simulation()
    assert cluster.report(max_records=max_records)["limitedBy"] == "max-bytes"
    assert cluster.sent <= max_records


def test_a_throttled_rate_is_not_sustained():
    report = Simulation(throttled_from=7).report()
    assert (report["sustainedRate"], report["limitedBy"]) == (100, "quota")


def test_an_interruption_ends_the_search_at_once():
    cluster = Simulation(stop_at=7)
    assert "interrupted" in cluster.report()["failure"]
    assert cluster.now < 7.1


@pytest.mark.parametrize(
    ("setup", "write_s", "limit", "advice"),
    [
        (ClientSetup(5, 1000), 0.5, Limit.CLUSTER, "the cluster or the network is the limit"),
        (ClientSetup(5, 6), 0.01, Limit.CLUSTER, "the cluster or the network is the limit"),
        (ClientSetup(5, 6, uses_librdkafka_producer=True), None, Limit.CLUSTER, "the cluster or the network"),
        (
            ClientSetup(5, 200, uses_librdkafka_producer=True),
            None,
            Limit.TOOL,
            "one partition in each request",
        ),
        (ClientSetup(500, 6), 0.5, Limit.TOOL, "linger.ms"),
        (ClientSetup(5, 1000), 0.01, Limit.TOOL, "only reads were slow"),
    ],
)
def test_the_cluster_is_blamed_only_if_no_client_explains_the_latency(setup, write_s, limit, advice):
    trial = Measurement(1, 1, 100, setup, elapsed_s=1, sent=1, received=1, slow=1)
    trial.latencies.add(0.6)
    trial.tool_delays.add(0.001)
    if write_s:
        trial.write_latencies.add(write_s)
    outcome = Outcome.of_single(trial)
    *_, evidence, verdict = Report(Load("t", 1, 1, 100), 1, outcome, is_search=False, headroom={}).lines()
    assert outcome.limit is limit
    assert advice in verdict
    assert ("to the acknowledgement" in evidence) == bool(write_s)
