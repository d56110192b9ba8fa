"""A fake `trivup` module that runs Strandline for confluent-kafka's tests, which normally start Kafka through trivup.

The plugin also limits the wait for a transaction coordinator. By default librdkafka waits forever, in C code that pytest's
timeout cannot interrupt.
"""

import sys
import types
from collections.abc import Mapping
from typing import Any

import confluent_kafka.admin
import pytest
from strandline_dev import FACTOR, WITH_RULES, Broker, reserve_port

_COORDINATOR_WAIT_S = 10.0
_ASSUMES_READ_UNCOMMITTED = "test_read_uncommitted_delivers_uncommitted_records"


class KafkaCluster:
    """trivup's cluster as far as the suite uses it. What has no meaning here (versions, KRaft) is accepted."""

    def __init__(self, **conf: Any) -> None:
        # Kafka 4.1 and newer set this for the whole cluster at its first start; the suite counts on it.
        self._settings = {"min.insync.replicas": "1", **WITH_RULES}
        # The suite's other broker settings only let Kafka run on one node.
        self._settings |= {
            name: value
            for name, _, value in (setting.partition("=") for setting in conf.get("broker_conf", ()))
            if name.startswith("group.share.")
        }
        self._mechanism = conf.get("sasl_mechanism", "")
        self._users = dict(pair.split("=", 1) for pair in conf.get("sasl_users", "").split(",") if pair)
        self._port = 0
        if self._mechanism:
            self._port = reserve_port()
            self._settings["sasl_enabled_mechanisms"] = self._mechanism
        listeners = {"SASL_PLAINTEXT": self._port} if self._mechanism else {}
        self._broker = Broker(
            listeners=listeners, settings=self._settings, users=self._users if self._mechanism else None
        )

    def wait_operational(self) -> None:
        """It is, since it was made."""

    def client_conf(self) -> Mapping[str, str]:
        """Settings of a client of this cluster."""
        if not self._mechanism:
            return {"bootstrap.servers": self._broker.bootstrap}
        ((user, password),) = self._users.items()
        return {
            "bootstrap.servers": f"127.0.0.1:{self._port}",
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": self._mechanism,
            "sasl.username": user,
            "sasl.password": password,
        }

    def stop(self, *, cleanup: bool = True) -> None:
        """Stop it; its files go with the run's folder."""
        del cleanup
        self._broker.stop()


@pytest.fixture(autouse=True)
def _set_kafkas_isolation_level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set Kafka's default for the share group of the test that assumes it. The suite sets the start position itself."""
    if request.node.name != _ASSUMES_READ_UNCOMMITTED:
        return
    cluster = request.getfixturevalue("kafka_cluster")
    share_consumer = cluster.share_consumer
    group = _ASSUMES_READ_UNCOMMITTED
    request.module.set_group_config(cluster, group, "share.isolation.level", "read_uncommitted")
    monkeypatch.setattr(cluster, "share_consumer", lambda: share_consumer({"group.id": group}))


_NewTopic = confluent_kafka.admin.NewTopic


def _new_topic(*args: Any, **fields: Any) -> Any:
    """Return a topic with as many replicas as there are brokers where the suite, made for one broker, asks for one."""
    if fields.get("replication_factor") == 1:
        fields["replication_factor"] = FACTOR
    return _NewTopic(*args, **fields)


def _init_transactions(self: Any, timeout: float = _COORDINATOR_WAIT_S) -> None:
    confluent_kafka.Producer.init_transactions(self, timeout)


confluent_kafka.SerializingProducer.init_transactions = _init_transactions  # type: ignore[method-assign]
confluent_kafka.admin.NewTopic = _new_topic
for _name in ("trivup", "trivup.clusters", "trivup.clusters.KafkaCluster"):
    sys.modules[_name] = types.ModuleType(_name)
sys.modules["trivup.clusters.KafkaCluster"].KafkaCluster = KafkaCluster  # type: ignore[attr-defined]
