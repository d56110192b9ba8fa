"""The topics, records, groups and Users of the cluster that the browser tests look at."""

import json
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.real.dev_cluster import DevCluster

HTML = "<img src=x onerror=alert(1)>"
LONG_HEADER = "kafka_dlt.original_consumer_group.exception_stacktrace"
TOPICS = {"orders": 3, "payments": 2, "history": 1, "odd": 1}
ORDERS = 600
"""Order N has the key `order-N`, is in partition N % 3, and has the timestamp `START_MS` + N seconds."""
HISTORY = 40
START_MS = (time.time_ns() // 10**9 - 3600) * 1000
HUGE_BYTES = 3 << 20
ODD = {
    "html": f"<script>alert(2)</script>{HTML}".encode(),
    "control": "bell\x07 escape\x1b[31m \u202eesrever".encode(),
    "binary": bytes(range(256)),
    "big-number": b'{"id":12345678901234567890,"tags":[]}',
    "huge": b"x" * HUGE_BYTES,
    "tombstone": None,
}


def order(number: int) -> bytes:
    status = ("placed", "paid", "shipped", "paid", "delivered")[number % 5]
    customer = {"name": ("Ada", "Grace", "Edsger", "Barbara")[number % 4], "country": "NL"}
    return json.dumps(
        {"id": number, "status": status, "total": number * 37 % 20000 / 100, "customer": customer}
    ).encode()


def apply(cluster: DevCluster, *objects: tuple[str, str, dict[str, Any]]) -> None:
    import yaml
    from tests.harness.cli.commands import strandline

    manifests = [
        {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
        for kind, name, spec in objects
    ]
    strandline("apply", "-f", "-", "--data-dir", cluster.data_dir, stdin=yaml.safe_dump_all(manifests))


def populate(cluster: DevCluster) -> None:
    """`history` moves to the bucket at once. The User `viewer` may describe `orders`, and nothing else."""
    from confluent_kafka import Consumer, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewTopic

    describe = {"resource": {"type": "topic", "name": "orders"}, "operations": ["Describe"]}
    viewer = {
        "clusterRef": {"name": "demo"},
        "authentication": {"type": "scram-sha-512"},
        "authorization": {"type": "simple", "acls": [describe]},
    }
    authorization = {"type": "simple", "superUsers": ["User:ANONYMOUS"]}
    apply(cluster, ("Cluster", "demo", {"authorization": authorization}), ("User", "viewer", viewer))
    client = {"bootstrap.servers": cluster.bootstrap}
    settings = {
        "orders": {"retention.ms": "259200000"},
        "history": {"segment.ms": "1000", "local.retention.ms": "1"},
        "odd": {"max.message.bytes": str(2 * HUGE_BYTES), "cleanup.policy": "compact"},
    }
    admin = AdminClient(client)
    wanted = [NewTopic(name, count, config=settings.get(name, {})) for name, count in TOPICS.items()]
    for future in admin.create_topics(wanted).values():
        future.result(60)
    producer = Producer({**client, "message.max.bytes": 2 * HUGE_BYTES, "enable.idempotence": True})
    for number in range(HISTORY):
        producer.produce("history", order(number), f"old-{number}", timestamp=START_MS + 1000 * number)
    for number in range(ORDERS):
        headers = {"source": "checkout", "trace-id": f"{number * 2654435761:012x}"}
        at_ms = START_MS + 1000 * number
        producer.produce(
            "orders", order(number), f"order-{number}", number % 3, timestamp=at_ms, headers=headers
        )
    for key, value in ODD.items():
        producer.produce(
            "odd", value, key, headers={HTML: HTML, LONG_HEADER: "java.lang.IllegalStateException"}
        )
    assert producer.flush(60) == 0
    consumer = Consumer({**client, "group.id": HTML})
    consumer.commit(offsets=[TopicPartition("orders", 0, 8)], asynchronous=False)
    consumer.close()
