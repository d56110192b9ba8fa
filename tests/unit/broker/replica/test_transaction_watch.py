"""When hanging transactions are detected, and where they are reported."""

from uuid import UUID

from tests.harness.replica.tiered_support import KEYS, NOW_MS, led
from tests.harness.replica.transactional import end, write
from tests.harness.server.fake_broker import fake_broker
from tests.virtual.manual_clock import ManualClock

from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.monitoring.reports import TierReport
from strandline_broker.replica.transaction_watch import GRACE_S, HangingTransaction, TransactionWatch


def test_a_transaction_hangs_when_it_is_open_for_longer_than_any_may_be() -> None:
    clock = ManualClock(wall_ms=NOW_MS)
    watch = TransactionWatch(clock, 10_000)
    partition = led(1)
    watch.update([partition])
    assert watch.hanging == ()
    write(partition, [b"a"], (8, 0, 0))
    write(partition, [b"b"], (9, 0, 0))
    watch.update([partition])
    clock.advance(9 + GRACE_S)
    watch.update([partition])
    assert watch.hanging == ()
    clock.advance(2)
    watch.update([partition])
    (found,) = watch.hanging
    assert (found.partition, found.producer_id, found.first_offset, found.open_s) == (0, 8, 3, 11 + GRACE_S)
    # The time of the next oldest counts from when it became that.
    end(partition, 8, 0, commit=True)
    watch.update([partition])
    assert watch.hanging == ()
    partition.resign(-1, 1)
    clock.advance(1000)
    watch.update([partition])
    assert watch.hanging == (), "its leader tells"


def test_a_hanging_transaction_is_reported_to_metrics_and_the_operator() -> None:
    partition = led(1)
    one = HangingTransaction("t", UUID(bytes=partition.topic_id), 0, 8, 3, 5, 1000.0)
    broker = fake_broker()
    broker.transaction_watch.hanging = (one,)
    text = MetricsRegistry().render(take_snapshot(broker)).decode()
    assert 'strandline_hanging_transaction_seconds{partition="0",producer_id="8",topic="t"} 1000.0' in text
    report = TierReport(0, None, hanging=[one])
    report.add([partition])
    (row,) = report.body()["untiered"]
    assert row["topicId"] == str(KEYS.topic_id)
    (trouble,) = row["troubles"]
    assert (trouble["kind"], trouble["partition"], trouble["startOffset"], trouble["endOffset"]) == (
        "Hanging",
        0,
        3,
        5,
    )
    assert "--start-offset 3" in trouble["message"]
