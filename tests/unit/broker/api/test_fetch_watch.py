"""An incremental consumer fetch reads only the partitions that have changed, and misses no change."""

from tests.harness.api.remote_fetch import MAX_WAIT_MS, NOW_MS, Broker, Consumer, Waiter

from strandline_broker.api.fetch_watch import FULL_SCAN_INTERVAL_S
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_protocol.produce import new_result

END = 5
BATCH = build_batch([Record(value=b"x", timestamp=NOW_MS)])
MAX_WAIT_S = MAX_WAIT_MS / 1000


class Lookups(dict):
    """The partitions of a topic, which records the lookups."""

    def __init__(self, partitions):
        super().__init__(partitions)
        self.seen = []

    def get(self, index):
        self.seen.append(index)
        return super().get(index)


class Session:
    """A consumer whose session has two idle partitions, and whose first incremental fetch is parked."""

    def __init__(self, **options):
        self.broker = Broker()
        self.lookups = self.broker.replicas.by_key["t"].partitions = Lookups(self.broker.partitions)
        self.consumer = Consumer(self.broker)
        self.consumer.fetch({0: END, 1: END}, session=(0, 0), **options)
        self.consumer.turn(MAX_WAIT_S)
        self.epoch = 0
        assert self.fetch(**options) is None
        self.turn = self.consumer.turn

    def fetch(self, offsets=None, **options):
        self.epoch += 1
        self.lookups.seen.clear()
        self.consumer.fetch(offsets or {}, session=(self.consumer.session_id, self.epoch), **options)
        return self.consumer.rows

    def write(self, index):
        partition = self.broker.partitions[index]
        partition.stage(Waiter(), new_result(index), memoryview(bytearray(BATCH)), NOW_MS)
        partition.write_staged()

    def receive(self, index):
        self.write(index)
        assert list(self.turn()) == [index]

    def subscriptions(self):
        return [len(p.fetch_waiters) + len(p.stable_waiters) for p in self.broker.partitions.values()]


def test_an_idle_partition_is_not_read():
    session = Session()
    session.receive(1)
    assert session.fetch({1: END + 1}) is None
    session.receive(1)
    assert session.lookups.seen == [1, 1]


def test_records_that_arrive_between_two_fetches_are_sent():
    session = Session()
    session.receive(1)
    session.write(0)
    assert list(session.fetch({1: END + 1})) == [0]
    assert session.fetch({0: END + 1}) is None
    session.receive(0)


def test_records_are_sent_again_until_the_consumer_advances():
    session = Session()
    session.receive(1)
    assert len(session.fetch()[1].records) == len(BATCH)


def test_a_consumer_may_seek_in_an_idle_partition():
    session = Session()
    session.receive(0)
    assert list(session.fetch({0: END + 1, 1: 0})) == [1]


def test_a_full_response_starves_no_partition():
    session = Session()
    session.receive(0)
    for index in (0, 0, 1, 1):
        session.write(index)
    offsets, served, last = {0: END + 1, 1: END}, [], 0
    for _ in range(4):
        rows = session.fetch({last: offsets[last]}, max_bytes=1)
        (last,) = [index for index, row in rows.items() if row.records]
        offsets[last] += 1
        served.append(last)
    assert served == [1, 0, 1, 0]


def test_min_bytes_are_counted_across_appends_and_partitions():
    session = Session(min_bytes=3 * len(BATCH))
    session.write(0)
    session.write(0)
    assert session.turn() is None
    session.write(1)
    assert sorted(session.turn()) == [0, 1]


def test_a_lost_leadership_between_two_fetches_is_reported_at_once():
    session = Session()
    session.receive(0)
    session.broker.partitions[1].resign(-1, 2)
    assert session.fetch({0: END + 1})[1].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_a_change_without_a_notification_is_found_when_the_fetch_times_out():
    session = Session()
    session.broker.partitions[1].log.advance_start(2)
    assert session.turn(MAX_WAIT_S)[1].log_start_offset == 2


def test_a_change_without_a_notification_is_found_while_another_partition_is_busy():
    session = Session()
    session.broker.partitions[1].log.advance_start(2)
    session.receive(0)
    session.broker.clock.advance(FULL_SCAN_INTERVAL_S)
    session.write(0)
    assert session.fetch({0: END + 1})[1].log_start_offset == 2


def test_the_deadline_of_a_completed_fetch_does_not_end_the_next_one():
    session = Session()
    session.turn(0.8 * MAX_WAIT_S)
    session.receive(0)
    session.fetch({0: END + 1})
    assert session.turn(0.8 * MAX_WAIT_S) is None
    assert session.turn(0.2 * MAX_WAIT_S) == {}


def test_a_forgotten_partition_is_neither_watched_nor_sent():
    session = Session()
    session.receive(1)
    assert session.fetch({1: END}, forgotten=(1,)) is None
    assert (session.subscriptions(), session.lookups.seen) == ([1, 0], [])


def test_a_session_does_not_keep_a_partition_that_has_closed():
    session = Session()
    session.broker.partitions[1].resign(-1, 2)
    assert session.turn()[1].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert session.subscriptions() == [1, 0]


def test_the_isolation_level_may_change_within_a_session():
    session = Session()
    session.receive(0)
    session.fetch({0: END + 1}, committed=True)
    assert [len(partition.stable_waiters) for partition in session.broker.partitions.values()] == [1, 1]
    assert session.subscriptions() == [1, 1]
    session.receive(1)


def test_an_abandoned_session_is_notified_once_per_partition():
    session = Session()
    session.broker.handler.connection_lost(session.consumer.connection)
    session.write(0)
    assert session.subscriptions() == [0, 1]
    assert all(timer.cancelled for timer in session.broker.loop.timers)


def test_closing_a_session_completes_its_fetch_and_ends_its_subscriptions():
    session = Session()
    Consumer(session.broker).fetch({1: 0}, session=(session.consumer.session_id, -1))
    assert session.turn() == {}
    assert session.subscriptions() == [0, 0]
