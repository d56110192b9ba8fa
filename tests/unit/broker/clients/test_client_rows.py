"""The limits of the client history, and its file."""

import pytest

from strandline_broker.clients import file, history
from strandline_broker.clients.gaps import Observation
from strandline_broker.clients.history import Client, ClientHistory, Role, Row, TopicHistory, rate_of

TOPIC = bytes(range(16))
APP = Client(Role.WRITE, "CLIENTS", "User:shop", "librdkafka 2.15.0")
STORED = (
    b'84c6532b {"version":1,"startedMs":1000,"gapMs":2000,"generations":[[0,7],[1,8]]}\n'
    b'6d826d2b {"topicId":"000102030405060708090a0b0c0d0e0f","usedMs":3000,"reservedMs":9000,"rows":'
    b'[["write","CLIENTS","User:shop","librdkafka 2.15.0","",3000,["checkout"],["10.0.0.7"]]]}\n'
)
"""A file of format 11. Never change it."""


def test_100000_client_ids_take_one_row():
    clients = ClientHistory()
    for number in range(100_000):
        clients.record(TOPIC, APP, Row(number, (f"app-{number}",), (f"10.0.0.{number % 2}",)))
    assert clients.topics[TOPIC].rows == {
        APP: Row(99_999, ("app-99999", "app-99998", "app-99997"), ("10.0.0.1", "10.0.0.0"))
    }


def test_evicted_rows_keep_their_listener_and_count_as_use():
    clients = ClientHistory()
    clients.record(TOPIC, APP._replace(listener="OPEN"), Row(5, ("old",)))
    for number in range(1000):
        clients.record(TOPIC, Client(Role.READ, "CLIENTS", "User:x", f"s{number}", "tool"), Row(10 + number))
    topic = clients.topics[TOPIC]
    assert len(topic.rows) == clients.row_count == history.MAX_ROWS_PER_TOPIC + 2
    assert topic.rows[Client(Role.WRITE, "OPEN")] == Row(5, ("old",))
    assert topic.used_ms == 5


def test_the_total_limit_leaves_every_topic_its_newest_client(monkeypatch):
    monkeypatch.setattr(history, "MAX_ROWS", 100)
    clients = ClientHistory()
    for number in range(5000):
        clients.record(bytes([number // 100]), APP._replace(software=str(number)), Row(number))
    assert clients.row_count == sum(len(topic.rows) for topic in clients.topics.values()) == 100 + 2 * 49
    assert APP._replace(software="4999") in clients.topics[bytes([49])].rows


def test_the_rate_approaches_a_steady_load_and_fades():
    row = Row(0)
    for time_ms in range(1000, 600_000, 1000):
        row.merge(Row(time_ms, rate=rate_of(500)))
    assert row.rate == pytest.approx(500, rel=0.01)
    assert row.rate_at(1_200_000) < 1


@pytest.mark.parametrize(("now_ms", "used_ms"), [(1, 3000), (5000, 5000), (20_000, 9000)])
def test_the_stored_file_opens_and_a_reservation_counts_as_use(now_ms, used_ms):
    rows = {APP: Row(3000, ("checkout",), ("10.0.0.7",))}
    observation = Observation(1000, 2000, {0: 7, 1: 8})
    assert file.decode(STORED, now_ms) == file.Saved(observation, {TOPIC: TopicHistory(used_ms, rows)})
    assert (
        file.observation_line(observation) + file.topic_line(TOPIC, TopicHistory(3000, rows), 9000) == STORED
    )


def test_a_later_line_replaces_an_earlier_one():
    saved = file.decode(STORED + file.topic_line(TOPIC, TopicHistory(4000), 0), 5000)
    assert saved.topics == {TOPIC: TopicHistory(4000)}


def test_every_flipped_bit_and_torn_line_is_noticed():
    for position in range(len(STORED)):
        for bit in range(8):
            damaged = bytearray(STORED)
            damaged[position] ^= 1 << bit
            assert file.decode(bytes(damaged), 0).is_damaged
    assert file.decode(STORED[:-9], 0) == file.Saved(Observation(1000, 2000, {0: 7, 1: 8}), is_damaged=True)
