"""A data directory in format 6 opens completely, and its small files are protected by their checksums.

`data/format-6.tar.xz` was written by `strandline dev` with one broker, with librdkafka as the client. Never write it again:
a new format gets an archive of its own. `orders` has a committed transaction with orders 0 to 19, an aborted one, and a
committed one with orders 20 to 39. The records below offset 12 are deleted. The group `readers` has committed offset 15,
and the share group `workers` has a delivery limit of 3.
"""

import tarfile
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource
from tests.harness.dev_cluster import DevCluster
from tests.harness.waiting import HANG_TIMEOUT_S, wait_for

from strandline_broker.log.checksums import is_intact

ARCHIVE = Path(__file__).with_name("data") / "format-6.tar.xz"


def test_records_offsets_and_settings_are_kept_despite_a_flipped_bit_in_each_log_start(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="data")
    for name in ("tier-log-start", "log-start-offset"):
        path = tmp_path / "broker-0" / "data" / "orders-0" / name
        assert is_intact(path.read_bytes())
        path.write_bytes(path.read_bytes().replace(b"12", b"32"))

    with DevCluster(tmp_path) as cluster:
        settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        admin, group = AdminClient(settings), ConfigResource(ConfigResource.Type.GROUP, "workers")
        config = admin.describe_configs([group])[group].result(HANG_TIMEOUT_S)
        consumer = Consumer({**settings, "group.id": "readers", "enable.auto.commit": False})
        (committed,) = consumer.committed([TopicPartition("orders", 0)], HANG_TIMEOUT_S)
        consumer.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
        values = []
        while b"order 39" not in values:
            values += [
                record.value() for record in wait_for(lambda: consumer.consume(100, 0.1), cluster.tail)
            ]
        consumer.close()
    assert values == [b"order %d" % number for number in range(12, 40)]
    assert (committed.offset, config["share.delivery.count.limit"].value) == (15, "3")
