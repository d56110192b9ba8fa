"""`strandline dev` works with a real client. This is the only test of `make test` that starts brokers as processes."""

from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import HANG_TIMEOUT_S

BROKERS = 3
RECORDS = [(number % BROKERS, b"order %d" % number) for number in range(30)]


def test_three_brokers_replicate_records_and_stop_cleanly(tmp_path: Path) -> None:
    with DevCluster(tmp_path, brokers=BROKERS) as cluster:
        client = {"bootstrap.servers": cluster.bootstrap}
        admin = AdminClient(client)
        topic = NewTopic("orders", BROKERS, BROKERS, config={"min.insync.replicas": str(BROKERS)})
        admin.create_topics([topic])["orders"].result(HANG_TIMEOUT_S)

        errors = []
        producer = Producer({**client, "enable.idempotence": True})
        for partition, value in RECORDS:
            producer.produce(
                "orders", value, partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
        producer.flush(HANG_TIMEOUT_S)
        assert errors == [None] * len(RECORDS)

        with closing(Consumer({**client, "group.id": "shop", "auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe(["orders"])
            messages = consumer.consume(len(RECORDS), HANG_TIMEOUT_S)
        assert sorted((message.partition(), message.value()) for message in messages) == sorted(RECORDS)

        assert cluster.stop() == 0
    for broker in range(BROKERS):
        assert f"broker {broker} stopped clean" in (tmp_path / f"broker-{broker}" / "broker.log").read_text()
