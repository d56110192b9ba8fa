"""The pages, the tail and the export of a search have every match, or say what they have not covered.

The front end's own modules run against a real console and broker. No test depends on the time between two steps.
"""

import contextlib
import json
import random
import signal
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import AcknowledgeType, Consumer, KafkaError, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.browser.front_end import FrontEnd, front_end_of
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.cli.console import Console
from tests.harness.schemas.schema_registry import framed
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

from strandline_cli.client.positions import list_offsets

pytestmark = pytest.mark.browser
START_MS = (time.time_ns() // 10**9 - 86_400) * 1000


class Shop:
    """A broker, its console, and helpers that write to it."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster = cluster
        self.settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        self.console = Console((cluster.data_dir / "console.url").read_text().strip())
        self.admin = AdminClient(self.settings)
        self.plain = Producer({**self.settings, "enable.idempotence": True, "linger.ms": 0})

    def create(self, partitions: int = 1, name: str = "", **config: str) -> str:
        name = name or f"topic-{uuid.uuid4().hex[:8]}"
        self.admin.create_topics([NewTopic(name, partitions, config=config)])[name].result(60)
        wait_for(lambda: self._is_served(name))
        return name

    def _is_served(self, name: str) -> bool:
        status, body = self.console.request(f"/v1/topics/{name}")
        return status == 200 and all(row["end"] is not None for row in json.loads(body)["partitions"])

    def write(self, topic: str, values, producer: Producer | None = None, **fields) -> None:
        producer = producer or self.plain
        for value in values:
            producer.produce(topic, value, **{"partition": 0, **fields})
        assert producer.flush(60) == 0

    def begin(self, transactional_id: str = "") -> Producer:
        settings = {
            "transactional.id": transactional_id or uuid.uuid4().hex,
            "transaction.timeout.ms": 600_000,
        }
        producer = Producer({**self.settings, **settings, "linger.ms": 0})
        producer.init_transactions(60)
        producer.begin_transaction()
        return producer

    def await_ends(self, topic: str, ends: list[int], stable: list[int] | None = None) -> None:
        """Wait for the markers of finished transactions, which a broker writes after its response to the producer."""

        def has_ends() -> bool:
            rows = self.console.get(f"topics/{topic}")["partitions"]
            return [(row["end"], row["stable"]) for row in rows] == list(
                zip(ends, stable or ends, strict=True)
            )

        wait_for(has_ends)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    options = (
        "--config=log_retention_check_interval_ms=500",
        "--config=tiering_cache_disk_bytes=0",
        "--config=share.coordinator.state.topic.num.partitions=1",
    )
    with DevCluster(
        tmp_path_factory.mktemp("searches") / "data", options=options, internal_partitions=1
    ) as cluster:
        yield Shop(cluster)


@pytest.fixture(scope="module")
def front(shop: Shop) -> Iterator[FrontEnd]:
    with front_end_of(shop.console) as running:
        yield running


def names(prefix: str, numbers) -> list[str]:
    return [f"{prefix}{number}" for number in numbers]


def test_an_export_has_the_instant_and_the_offsets_of_its_search(shop: Shop, front: FrontEnd) -> None:
    topic, now_ms = shop.create(), time.time_ns() // 10**6
    # Whenever the search starts, another of these records leaves its 15 minutes every 100 ms.
    for number in range(900):
        shop.plain.produce(topic, str(number), timestamp=now_ms - 900_000 + 100 * number)
    shop.write(topic, ["last"])
    front.search(topic, **{"from": "15m"})
    shown = [record["value"]["text"] for record in front.load_all()]
    shop.write(topic, ["written later"])
    exported = front.export()
    assert ([line["value"] for line in exported.lines], exported.is_complete) == (shown, True)


def test_an_export_reports_records_that_were_deleted_since_the_search(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, names("r", range(5)))
    front.search(topic)
    for future in shop.admin.delete_records([TopicPartition(topic, 0, 2)]).values():
        future.result(60)
    exported = front.export()
    assert (len(exported.lines), exported.is_complete, exported.reasons) == (3, False, {"deleted"})
    front.search(topic)
    assert (front.reasons, front.export().is_complete) == (set(), True), "a new search misses nothing"


def test_an_open_transaction_is_reported_until_the_tail_has_passed_it(shop: Shop, front: FrontEnd) -> None:
    topic, producer = shop.create(), shop.begin("payer")
    shop.write(topic, names("before", range(4)))
    shop.write(topic, ["open"], producer)
    shop.write(topic, names("after", range(3)))
    front.search(topic)
    exported = front.export()
    assert (len(exported.lines), exported.is_complete, exported.reasons) == (4, False, {"openTransaction"})
    front.run("tail", 1)
    assert (len(front.values), front.reasons) == (4, {"openTransaction"})
    shop.await_ends(topic, [8], stable=[4])  # The console may have cached the empty topic.
    transaction = shop.console.get(f"topics/{topic}")["partitions"][0]["transaction"]
    assert (transaction["id"], transaction["startMs"] > START_MS) == ("payer", True)
    producer.commit_transaction(60)
    shop.await_ends(topic, [9])
    front.run("tail", 1)
    exported = front.export()
    assert (len(front.values), front.reasons, len(exported.lines), exported.is_complete) == (
        8,
        set(),
        8,
        True,
    )


def test_consume_says_that_an_open_transaction_holds_back_what_it_follows(shop: Shop) -> None:
    topic, producer = shop.create(), shop.begin()
    shop.write(topic, ["before"])
    shop.write(topic, ["open"], producer)
    result = invoke("consume", topic, "--follow", "-n", 1, "--server", shop.cluster.bootstrap)
    producer.abort_transaction(60)
    assert f"an open transaction holds back the records from {topic}-0 at offset 1" in result.stderr


def test_records_behind_an_open_transaction_have_their_own_outcome(shop: Shop, front: FrontEnd) -> None:
    topic, (lasting, committing, aborting) = shop.create(), [shop.begin() for _ in range(3)]
    for value, producer in (
        ("open", lasting),
        ("plain", None),
        ("committed", committing),
        ("aborted", aborting),
    ):
        shop.write(topic, [value], producer)
    committing.commit_transaction(60)
    aborting.abort_transaction(60)
    shop.await_ends(topic, [6], stable=[0])
    expected = {"open": "open", "plain": None, "committed": None, "aborted": "aborted"}
    front.search(topic, uncommitted=True)
    assert {row["value"]["text"]: row.get("transaction") for row in front.state["records"]} == expected
    lines = front.export().lines
    assert {line["value"]: line.get("transaction") for line in lines} == expected
    stdin = "".join(f"{json.dumps(line)}\n" for line in lines if line["value"] in ("plain", "committed"))
    strandline("produce", shop.create(), "--json", "--server", shop.cluster.bootstrap, stdin=stdin)
    lasting.abort_transaction(60)


def test_a_filter_says_that_it_could_not_examine_binary_records(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, [framed(1, b"\x06Ada")], key=framed(2, b"\x02a"))
    for query in ({"fields": "name = Ada"}, {"text": "name"}, {"key": "a"}, {"fields": "@key = a"}):
        front.search(topic, **query)
        assert (front.values, front.reasons) == ([], {"undecoded"}), query
    result = invoke("consume", topic, "--key", "a", "--server", shop.cluster.bootstrap)
    assert "--key may miss records" in result.stderr


def test_text_is_found_in_any_case_and_alphabet(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, [json.dumps({"name": "Иван"}, ensure_ascii=number % 2 == 0) for number in range(55)])
    for text in ("иван", "ИВАН"):
        front.search(topic, text=text)
        assert len(front.load_all()) == 55


def test_the_tail_starts_again_in_a_topic_that_was_created_again(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, names("old", range(5)))
    front.search(topic)
    shop.admin.delete_topics([topic])[topic].result(60)
    wait_for(lambda: topic not in shop.admin.list_topics(timeout=60).topics)
    shop.create(name=topic)
    shop.write(topic, names("new", range(8)), Producer(shop.settings))
    front.run("tail", 2)
    assert front.values == names("new", range(7, -1, -1))
    assert front.state["wasTopicDeleted"]


def test_consume_says_that_its_topic_was_created_again(shop: Shop, tmp_path: Path) -> None:
    topic, log = shop.create(), tmp_path / "output"
    shop.write(topic, ["old"])
    command = [PROGRAM, "consume", topic, "--follow", "--server", shop.cluster.bootstrap]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            wait_for(lambda: "old" in log.read_text())
            shop.admin.delete_topics([topic])[topic].result(60)
            wait_for(lambda: topic not in shop.admin.list_topics(timeout=60).topics)
            shop.create(name=topic)
            # If the consumer notices the missing topic first, it exits with that error.
            wait_for(
                lambda: "was deleted and created again" in log.read_text() or process.poll(), log.read_text
            )
            assert "Traceback" not in log.read_text()
            assert topic in log.read_text()
        finally:
            process.terminate()


def test_a_burst_leaves_a_marker_that_loads_the_gap(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, ["old"], timestamp=START_MS)
    front.search(topic)
    shop.write(topic, names("r", range(120)), timestamp=START_MS + 1)
    front.run("tail", 1)
    assert front.values == [*names("r", range(119, 69, -1)), "gap", "old"]
    while "gap" in front.values:
        front.run("fill")
    assert front.values == [*names("r", range(119, -1, -1)), "old"]


def test_paging_back_and_tailing_again_leaves_a_marker(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    shop.write(topic, names("r", range(600)))
    front.search(topic)
    front.load_all()
    shop.write(topic, ["new"])
    front.run("tail", 1)
    assert front.values[:3] == ["new", "gap", "r499"]
    front.run("fill")
    assert front.values[:3] == ["new", "r599", "r598"]


def test_loaded_records_are_sorted_by_time(shop: Shop, front: FrontEnd) -> None:
    topic, rng = shop.create(6), random.Random(1)
    for number in range(300):
        shop.plain.produce(topic, "x", partition=number % 6, timestamp=START_MS + rng.randrange(10_000))
    assert shop.plain.flush(60) == 0
    front.search(topic)
    front.load_all()
    times = [record["timestamp"] for record in front.state["records"]]
    assert (len(times), times) == (300, sorted(times, reverse=True))


def test_a_start_time_excludes_earlier_records_at_later_offsets(shop: Shop, front: FrontEnd) -> None:
    topic = shop.create()
    for hours in (0, 5, 1, 6):
        shop.write(topic, [str(hours)], timestamp=START_MS + hours * 3_600_000)
    front.search(topic, **{"from": f"@{START_MS + 5 * 3_600_000}"})
    assert front.values == [line["value"] for line in front.export().lines] == ["5", "6"]


def test_a_count_says_whether_it_is_an_upper_limit(shop: Shop) -> None:
    small, large, producer = shop.create(), shop.create(), shop.begin()
    for topic in (small, large):
        shop.write(topic, ["x"] * 100, producer)
    producer.commit_transaction(60)
    producer.begin_transaction()
    shop.write(large, ["x"] * 2500, producer)
    producer.abort_transaction(60)
    for topic, end, expected in ((small, 101, (100, True)), (large, 2602, (2602, False))):
        shop.await_ends(topic, [end])
        # The counts cover the topics of the last overview, which the console caches.
        wait_for(lambda topic=topic: topic in str(shop.console.get("overview")["topics"]))
        (partition,) = shop.console.get(f"topics/{topic}")["partitions"]
        for count in (partition, shop.console.get(f"counts?topic={topic}")[topic]):
            assert (count["records"], count.get("isExact")) == expected


def test_a_share_group_counts_its_rejections_and_its_dropped_jobs(shop: Shop) -> None:
    topic = shop.create()
    shop.write(topic, ["rejected"] * 100 + ["released"])
    settings = {"group.id": "workers", "share.acknowledgement.mode": "explicit"}

    def has_given_up() -> bool:
        for message in worker.poll(0.2):
            is_rejected = message.value() == b"rejected"
            worker.acknowledge(message, AcknowledgeType.REJECT if is_rejected else AcknowledgeType.RELEASE)
        worker.commit_sync()
        status, body = shop.console.request("/v1/group?name=workers")
        return status == 200 and [row["committed"] for row in json.loads(body)["partitions"]] == [101]

    with ShareConsumer({**shop.settings, **settings}) as worker:
        worker.subscribe([topic])
        wait_for(has_given_up)
    group = shop.console.get("group?name=workers")
    assert (group["rejected"], group.get("exhausted")) == (100, 1)


def write_random_history(shop: Shop, topic: str, rng: random.Random, stack: contextlib.ExitStack) -> bool:
    """Write plain, committed and aborted records to three partitions. Return whether a transaction stays open."""
    ends, stable, producer = [0, 0, 0], [0, 0, 0], shop.begin()
    stack.callback(producer.abort_transaction, 60)

    def write_some(writer: Producer) -> set[int]:
        partitions = [rng.randrange(3) for _ in range(rng.randint(1, 60))]
        for partition in partitions:
            value = json.dumps({"n": rng.randrange(100), "tag": rng.choice(["Red", "Зелёный"])})
            timestamp = START_MS + 10 * ends[partition] + rng.choice([0, 0, 0, -900, 900])
            writer.produce(topic, value, f"k{rng.randrange(4)}", partition, timestamp=timestamp)
            ends[partition] += 1
        assert writer.flush(60) == 0
        return set(partitions)

    for _ in range(rng.randint(6, 12)):
        write_some(shop.plain)
        for partition in write_some(producer):
            ends[partition] += 1  # the marker
        rng.choice([producer.commit_transaction, producer.abort_transaction])(60)
        producer.begin_transaction()
        wait_for(lambda: end_offsets(shop, topic) == ends)
    deletions = [
        TopicPartition(topic, partition, rng.randrange(end // 2 + 1)) for partition, end in enumerate(ends)
    ]
    for future in shop.admin.delete_records(deletions).values():
        future.result(60)
    stable[:] = ends
    leaves_open = rng.random() < 0.5
    if leaves_open:
        blocked = write_some(producer)
        write_some(shop.plain)
        stable = [stable[partition] if partition in blocked else ends[partition] for partition in range(3)]
    shop.await_ends(topic, ends, stable)
    return leaves_open


def end_offsets(shop: Shop, topic: str) -> list[int]:
    offsets = list_offsets(shop.admin, [(topic, partition) for partition in range(3)], "latest")
    return [offset for _, offset in sorted(offsets.items())]


def consume_all(shop: Shop, topic: str, isolation: str) -> list:
    settings = {"group.id": "independent", "enable.partition.eof": True, "isolation.level": isolation}
    messages, unfinished = [], {0, 1, 2}

    def poll() -> bool:
        for message in consumer.consume(1000, 0.05):
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF
                unfinished.discard(message.partition())
            else:
                messages.append(message)
        return not unfinished

    with contextlib.closing(Consumer({**shop.settings, **settings, "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(topic, partition, -2) for partition in unfinished])
        wait_for(poll, interval_s=0)
    return messages


def random_filters(rng: random.Random) -> tuple[dict, list]:
    """Return the fields of a search, and the same conditions as functions of a message."""
    from_ms, until_ms = START_MS + rng.randrange(1200), START_MS + rng.randrange(1000, 2500)
    choices = [
        ({"from": f"@{from_ms}"}, lambda message: message.timestamp()[1] >= from_ms),
        ({"until": f"@{until_ms}"}, lambda message: message.timestamp()[1] < until_ms),
        ({"key": "k1"}, lambda message: message.key() == b"k1"),
        ({"text": "зелён"}, lambda message: json.loads(message.value())["tag"] != "Red"),
        ({"fields": "n >= 30"}, lambda message: json.loads(message.value())["n"] >= 30),
        ({"partition": 1}, lambda message: message.partition() == 1),
    ]
    chosen = rng.sample(choices, rng.randint(0, 3))
    query = rng.choice([{}, {"from": "beginning"}])
    for fields, _ in chosen:
        query |= fields
    return query, [test for _, test in chosen]


@pytest.mark.parametrize("seed", range(4))
def test_pages_export_and_a_consumer_agree_or_the_result_says_why(
    shop: Shop, front: FrontEnd, seed: int
) -> None:
    rng, topic = random.Random(seed), shop.create(3)
    with contextlib.ExitStack() as stack:
        has_open_transaction = write_random_history(shop, topic, rng, stack)
        stored = consume_all(shop, topic, "read_uncommitted")
        readable = consume_all(shop, topic, "read_committed")
        for _ in range(5):
            query, tests = random_filters(rng)
            uncommitted = rng.random() < 0.3
            matches = [
                row for row in (stored if uncommitted else readable) if all(test(row) for test in tests)
            ]
            expected = sorted((message.partition(), message.offset()) for message in matches)
            front.search(topic, **query, uncommitted=uncommitted)
            shown = sorted((record["partition"], record["offset"]) for record in front.load_all())
            exported = front.export()
            assert (
                shown == sorted((line["partition"], line["offset"]) for line in exported.lines) == expected
            ), query
            is_blocked = has_open_transaction and not uncommitted
            assert front.reasons == exported.reasons == ({"openTransaction"} if is_blocked else set()), query
            assert exported.is_complete == (bool(expected) and not is_blocked)


def test_lost_records_are_reported_by_the_search_the_export_and_the_topic(
    shop: Shop, front: FrontEnd
) -> None:
    """This test damages the bucket, so it comes last."""
    topic = shop.create(**{"segment.ms": "1000", "local.retention.ms": "1"})
    shop.write(topic, names("old", range(3000)), key="old")
    wait_for(lambda: shop.console.get(f"topics/{topic}")["partitions"][0].get("volumeStart") == 3000)
    resource = ConfigResource("topic", topic)
    for name in ("local.retention.ms", "segment.ms"):
        resource.add_incremental_config(
            ConfigEntry(name, "86400000", incremental_operation=AlterConfigOpType.SET)
        )
    shop.admin.incremental_alter_configs([resource])[resource].result(60)
    wait_for(lambda: shop.console.get(f"topics/{topic}")["config"]["segment.ms"] != "1000")
    shop.write(topic, ["new"], key="new")
    for segment in (shop.cluster.data_dir / "bucket").glob(f"*/topics/{topic}-*/0/*.seg"):
        segment.unlink()
    # The broker may have the records in its memory cache.
    shop.cluster.wait_for_broker(other_than=shop.cluster.signal_broker(signal.SIGKILL))
    shop.console.await_loss(topic)
    for query in ({}, {"from": "beginning"}, {"from": f"@{START_MS}"}, {"from": "3"}):
        front.search(topic, key="old", **query)
        assert (front.load_all(), front.reasons) == ([], {"unavailable"}), query
    front.search(topic)
    exported = front.export()
    assert (len(exported.lines), exported.is_complete, exported.reasons) == (1, False, {"unavailable"})
    wait_for(lambda: shop.console.get(f"topics/{topic}")["partitions"][0]["start"] == 3000)
    assert shop.console.get(f"topics/{topic}")["partitions"][0]["logStart"] == 0
