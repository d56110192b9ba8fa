"""Writes the data directory of a release's own `strandline dev`: `python -m tests.system.data.write_release COMMIT FILE`.

Never replace a committed archive, because it stands for the data that users have. `test_stored_releases.py` describes and
checks the contents.
"""

import sys
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.crash.upgrade_run import TIMEOUT_S, strandline, wait_for
from tests.real.dev_cluster import DevCluster
from tests.real.earlier import checkout, running_from
from tests.system.data.write_format_6 import pack

SETTINGS = ("tiering_tail_interval_ms=1000", "offsets_retention_minutes=52560000")


def transact(producer, numbers, *, commit):
    producer.begin_transaction()
    for number in numbers:
        producer.produce("orders", b"order %d" % number if commit else b"aborted", partition=number % 2)
    producer.flush(TIMEOUT_S)
    (producer.commit_transaction if commit else producer.abort_transaction)(TIMEOUT_S)


def write_cluster(data_dir, bootstrap):
    settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    admin = AdminClient(settings)
    topics = [
        NewTopic("orders", 2, 3, config={"retention.ms": "-1"}),
        NewTopic("table", 1, 3, config={"cleanup.policy": "compact"}),
    ]
    for created in admin.create_topics(topics).values():
        created.result(TIMEOUT_S)
    plain, producer = Producer(settings), Producer(settings | {"transactional.id": "payer"})
    plain.produce("table", b"value", b"key")
    plain.flush(TIMEOUT_S)
    producer.init_transactions(TIMEOUT_S)
    transact(producer, range(20), commit=True)
    strandline("tier", "flush", "--data-dir", data_dir)

    transact(producer, range(4), commit=False)
    transact(producer, range(20, 40), commit=True)
    consumer = Consumer(settings | {"group.id": "readers"})
    consumer.commit(
        offsets=[TopicPartition("orders", 0, 7), TopicPartition("orders", 1, 20)], asynchronous=False
    )
    consumer.close()
    # The first of these tails may have begun before the commit.
    for _ in range(2):
        former = set(data_dir.rglob("*.tail"))
        plain.produce("table", b"value", b"key")
        plain.flush(TIMEOUT_S)
        wait_for("a tail", lambda former=former: bool(set(data_dir.rglob("*.tail")) - former))


def main(commit, archive):
    with checkout(commit) as tree, running_from(tree), tempfile.TemporaryDirectory() as directory:
        data_dir = Path(directory)
        options = ("--bucket", str(data_dir / "bucket"), *(f"--config={setting}" for setting in SETTINGS))
        with DevCluster(data_dir, brokers=3, options=options) as cluster:
            write_cluster(data_dir, cluster.bootstrap)
        pack(data_dir, archive)


if __name__ == "__main__":
    main(*sys.argv[1:])
