"""Kubernetes objects return from an older backup or are lost, under load.

The tests follow docs/guides/kubernetes-backup.md.

After each backup, a leader fails over, a topic is created, a retention is raised, and two ACLs are revoked. All of that
must survive. Each test also runs alone, such as with `-k "test_rollback and velero"`.
"""

import base64
import contextlib
import json
import re
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AclBinding, AclBindingFilter, AdminClient, ConfigResource, NewTopic
from tests.crash.kill_load import CLIENT

from e2e import bucketed, documented, installation, transactions
from e2e.bucketed import TOPIC, Bucket
from e2e.demo import READY_S, Demo
from e2e.environment import Hooks
from e2e.jobs import Jobs
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.load import Underway
from e2e.measured import Measured

pytestmark = pytest.mark.e2e

NAMESPACE, CLUSTER = "shop", "demo"
# Fixed node ports, so that clients find the brokers again after the Services were lost.
OPEN_PORT, PASSWORD_PORT = 30040, 30050
HOUR_MS, UNLIMITED = "3600000", "-1"
BOBS_ACL = ("topic", TOPIC, "literal", "User:bob", "*", "write", "allow")
NEWER_RECORDS = range(300)
# The longest time for which librdkafka keeps the records of a topic that Metadata reports as unknown.
UNKNOWN_TOPIC_TOLERATED_S = 30
# In the order in which Velero restores them: its priority list first, and then by name.
VELERO_KINDS = (
    "serviceaccounts,secrets,configmaps,pods,services,accessrules.strandline.io,clusters.strandline.io,"
    "clusterstates.strandline.io,controllerrevisions,leases,networkpolicies,partitionsets.strandline.io,"
    "poddisruptionbudgets,rolebindings,roles,statefulsets,topics.strandline.io,users.strandline.io"
)


class Shop:
    """A Cluster in which alice may write through her User, and bob through an ACL of Kafka's API."""

    def __init__(self, kube: Kube, bucket: Bucket, directory: Path) -> None:
        self.kube, self.demo, self._directory = kube, Demo(kube, NAMESPACE, CLUSTER), directory
        self._open_address = self._address(OPEN_PORT, slot=1)
        self._password_address = self._address(PASSWORD_PORT, slot=2)
        # The tests share a Cluster, unless a failed test has left it in a recovery.
        if (
            kube.custom(NAMESPACE, "clusters", CLUSTER) is None
            or self._recovery().get("phase", "Done") != "Done"
        ):
            installation.remove_namespace(kube, NAMESPACE)
            kube.kubectl("create", "namespace", NAMESPACE)
            self.apply([bucketed.secret(bucket), self._cluster(bucket)])
        self.apply(_manifests(HOUR_MS, "Describe", "Write"))
        self.demo.wait_until_ready()
        self.admin = AdminClient(CLIENT | {"bootstrap.servers": self.demo.outside()})
        _results(self.admin.create_acls([AclBinding(*BOBS_ACL)]))
        self._passwords = {name: self._password(name) for name in ("alice", "bob")}
        wait_for(lambda: self.writers() == ["alice", "bob"], READY_S, "both ACLs")
        self.cluster_id = self.demo.cluster()["status"]["clusterId"]
        self._earlier_incident = self._recovery().get("incident")

    def _address(self, node_port: int, slot: int) -> dict[str, Any]:
        """Return the fields of a listener whose address stays the same when its Services are created again."""
        host = self.demo.node_addresses()[0]
        fixed = {"advertisedHost": host, "advertisedPort": node_port, "nodePort": node_port}
        return fixed | self.kube.environment.outside_listener(slot)

    def _cluster(self, bucket: Bucket) -> dict[str, Any]:
        cluster = bucketed.cluster(self.kube.environment, CLUSTER, bucket, f"e2e-{time.time_ns()}")
        cluster["spec"] |= {
            "deletionPolicy": "Retain",
            "bootstrap": {"fromBucket": "IfPresent"},
            "authorization": {"type": "simple", "superUsers": ["ANONYMOUS"]},
            "listeners": [
                self._open_address,
                self._password_address
                | {"name": "USERS", "port": 9095, "authentication": {"type": "scram-sha-512"}},
            ],
        }
        return cluster

    def _password(self, name: str) -> str:
        wait_for(lambda: is_ready(self.kube.custom(NAMESPACE, "users", name)), READY_S, f"User {name}")
        secret = self.kube.core.read_namespaced_secret(name, NAMESPACE, _request_timeout=15)
        return base64.b64decode(secret.data["password"]).decode()

    def apply(self, objects: list[dict[str, Any]]) -> None:
        self.kube.with_objects(objects, "apply", "--namespace", NAMESPACE)

    def sync_git(self) -> None:
        self.apply(_manifests(UNLIMITED, "Describe"))

    def follow_guide(self, block: str, **variables: str) -> str:
        return documented.run(self.kube.environment, block, self._directory, variables)

    def writers(self) -> list[str]:
        """Return the users that may write. Both must be able to authenticate with their original passwords."""
        return [name for name in self._passwords if self._may_write(name)]

    def _may_write(self, name: str) -> bool:
        settings = {
            "bootstrap.servers": "{advertisedHost}:{advertisedPort}".format_map(self._password_address),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": name,
            "sasl.password": self._passwords[name],
        }
        producer, codes = Producer(CLIENT | settings), []
        producer.produce(TOPIC, b"", on_delivery=lambda error, _: codes.append(error and error.code()))
        producer.flush(120)
        assert codes in ([None], [KafkaError.TOPIC_AUTHORIZATION_FAILED]), f"{name}: {codes}"
        return codes == [None]

    def has_newer_state(self) -> bool:
        (config,) = _results(self.admin.describe_configs([ConfigResource("topic", TOPIC)]))
        return config["retention.ms"].value == UNLIMITED and not self.writers()

    def _recovery(self) -> dict[str, Any]:
        state = self.kube.custom(NAMESPACE, "clusterstates", CLUSTER) or {"metadata": {}}
        return dict(json.loads(state["metadata"].get("annotations", {}).get("strandline.io/recovery", "{}")))

    def is_written_back(self) -> bool:
        recovery = self._recovery()
        return recovery.get("incident") != self._earlier_incident and recovery.get("phase") in (
            "Held",
            "Done",
        )

    def offered_write_back(self) -> str:
        """Return the incident that brings lost PartitionSets back, or an empty string."""
        message = condition(self.demo.cluster(), "PartitionsLost").get("message", "")
        offer = re.search(r"strandline\.io/accept=(write-back-\w+)", message)
        return offer[1] if offer else ""

    def hold(self) -> str:
        return str(condition(self.demo.cluster(), "RecoveryHeld").get("message", ""))


class Drill:
    """The steps that all tests share. Clients write and read from the first step to the last."""

    def __init__(self, shop: Shop, load: Underway) -> None:
        self.shop, self._load = shop, load
        self.newer_topic: Jobs
        self.resumed_after_s = 0.0

    def outdate_backup(self) -> int:
        """Return the broker whose pod was replaced."""
        shop, load = self.shop, self._load
        leader, _ = shop.demo.victim(load.topic)
        shop.demo.delete_pod(leader)
        wait_for(lambda: not shop.demo.led_by(load.topic, leader.broker_id), READY_S, "a failover")
        shop.demo.wait_until_ready()
        self.newer_topic = Jobs(shop.demo)
        self.newer_topic.produce(NEWER_RECORDS)
        shop.sync_git()
        _results(shop.admin.delete_acls([AclBindingFilter(*BOBS_ACL)]))
        wait_for(shop.has_newer_state, READY_S, "the revocations")
        return leader.broker_id

    @contextlib.contextmanager
    def restoring(self) -> Iterator[None]:
        """Wait for the write-back and for writes after the block. The measured time includes the block."""
        started_at, load = time.monotonic(), self._load
        yield
        wait_for(self.shop.is_written_back, READY_S, "the write-back")
        resumed_at = load.recovery(range(load.partitions), time.monotonic(), READY_S)
        self.resumed_after_s = resumed_at - started_at
        print(f"every partition is written {self.resumed_after_s:.1f} s after the restore began")

    def replace_old_manifests(self) -> None:
        """Check that the status names the old Topic and User, that neither applies, and that a sync resolves both."""
        shop, names = self.shop, (f"Topic {TOPIC}: retention.ms", "User alice: it gains")
        wait_for(lambda: all(name in shop.hold() for name in names), READY_S, "the differences")
        assert HOUR_MS in shop.follow_guide("read-hold")
        assert shop.has_newer_state()
        shop.sync_git()
        wait_for(lambda: not any(name in shop.hold() for name in names), READY_S, "the sync")

    def accept(self) -> None:
        wait_for(self.shop.hold, READY_S, "the hold")
        assert self.shop.has_newer_state()
        (incident,) = re.findall(r"strandline\.io/accept=([\w-]+)", self.shop.follow_guide("read-hold"))
        self.shop.follow_guide("accept", INCIDENT=incident)


@contextlib.contextmanager
def drill_of(shop: Shop, measured: Measured, measure: str) -> Iterator[Drill]:
    """Run the clients during the block, and then check that nothing was lost."""
    bootstrap, ledger = shop.demo.outside(), f"ledger-{uuid.uuid4().hex[:8]}"
    _results(shop.admin.create_topics([NewTopic(ledger, transactions.PARTITIONS, 3)]))
    with (
        Underway(shop.demo, records_per_s=20) as load,
        transactions.transacting(bootstrap, ledger) as committed,
    ):
        drill = Drill(shop, load)
        yield drill
        wait_for(lambda: not shop.hold(), READY_S, "the end of the hold")
        shop.demo.wait_until_ready()
    assert transactions.read_committed(bootstrap, ledger, len(committed)) == sorted(committed)
    assert drill.newer_topic.consume(len(NEWER_RECORDS)) == list(NEWER_RECORDS)
    assert shop.has_newer_state()
    assert shop.demo.cluster()["status"]["clusterId"] == shop.cluster_id
    shop.demo.flush()  # The brokers write to the bucket again.
    assert condition(shop.demo.cluster(), "Stalled")["status"] == "False"
    remark = f"{load.summary}; {len(committed)} records in committed transactions"
    measured.note(measure, drill.resumed_after_s, remark)


@pytest.fixture(scope="module")
def cleaned_up(operator: Kube) -> Iterator[Kube]:
    yield operator
    if not operator.environment.keep:
        installation.remove_namespace(operator, NAMESPACE)


@pytest.fixture
def shop(cleaned_up: Kube, bucket: Bucket, tmp_path: Path) -> Shop:
    return Shop(cleaned_up, bucket, tmp_path)


@pytest.fixture
def etcd_snapshots(kube: Kube) -> None:
    if not kube.environment.is_lab:
        pytest.skip("only the lab can restore etcd: `make e2e-lab`")


@pytest.mark.usefixtures("etcd_snapshots")
@pytest.mark.parametrize("case", ["running", "stopped", "no-bump"])
def test_etcd_is_restored(shop: Shop, hooks: Hooks, measured: Measured, tmp_path: Path, case: str) -> None:
    with drill_of(shop, measured, f"etcd-{case}") as drill:
        hooks("etcd-save", str(tmp_path / "etcd.db"))
        before = shop.demo.brokers()
        replaced = drill.outdate_backup()
        nodes = {
            "running": set(),
            "stopped": {broker.node for broker in shop.demo.brokers()},
            # Without a bump, only a restart makes a kubelet notice that the earlier pod is back.
            "no-bump": {before[replaced].node, shop.demo.broker(replaced).node},
        }[case]
        for node in nodes:
            hooks("node-off", node)
        with drill.restoring():
            hooks("etcd-restore", str(tmp_path / "etcd.db"), *(["--no-bump"] if case == "no-bump" else []))
            for node in nodes:
                hooks("node-on", node)
        drill.replace_old_manifests()


def test_objects_are_recreated_as_by_velero(shop: Shop, measured: Measured) -> None:
    with drill_of(shop, measured, "velero") as drill:
        shop.follow_guide("back-up-volumes")
        excluded = documented.kinds_excluded_from_velero_restore()
        kinds = ",".join(kind for kind in VELERO_KINDS.split(",") if kind not in excluded)
        backup = shop.kube.kubectl("get", kinds, "--namespace", NAMESPACE, "--output=json")
        drill.outdate_backup()
        installation.remove_namespace(shop.kube, NAMESPACE, by_force=False)
        shop.follow_guide("bind-volumes")
        with drill.restoring():
            for obj in json.loads(backup)["items"]:
                _create_as_velero_does(shop.kube, obj)
        drill.replace_old_manifests()
        drill.accept()


def test_all_objects_are_lost(shop: Shop, measured: Measured) -> None:
    with drill_of(shop, measured, "objects-lost") as drill:
        shop.follow_guide("back-up-volumes")
        drill.outdate_backup()
        shop.follow_guide("back-up-manifests")
        claims = shop.kube.core.list_namespaced_persistent_volume_claim(NAMESPACE, _request_timeout=15).items
        installation.remove_namespace(shop.kube, NAMESPACE)
        shop.kube.kubectl("delete", "persistentvolumes", *(claim.spec.volume_name for claim in claims))
        shop.follow_guide("bind-volumes")
        with drill.restoring():
            shop.follow_guide("apply-manifests")
        drill.accept()


def test_lost_partition_sets_return_when_the_write_back_is_accepted(shop: Shop, measured: Measured) -> None:
    with drill_of(shop, measured, "partitions-lost") as drill:
        drill.outdate_backup()
        shop.kube.kubectl("delete", "partitionsets.strandline.io", "--all", "--namespace", NAMESPACE)
        wait_for(lambda: condition(shop.demo.cluster(), "PartitionsLost"), READY_S, "the condition")
        time.sleep(UNKNOWN_TOPIC_TOLERATED_S + 5)
        wait_for(shop.offered_write_back, READY_S, "the offer of a write-back")
        with drill.restoring():
            shop.follow_guide("accept", INCIDENT=shop.offered_write_back())


def _manifests(retention_ms: str, *alices_operations: str) -> list[dict[str, Any]]:
    def user(name: str, *operations: str) -> dict[str, Any]:
        acls = [{"resource": {"type": "topic", "name": TOPIC}, "operations": operations}]
        spec = {
            "clusterRef": {"name": CLUSTER},
            "authentication": {"type": "scram-sha-512"},
            "authorization": {"type": "simple", "acls": acls},
        }
        return {"apiVersion": topic["apiVersion"], "kind": "User", "metadata": {"name": name}, "spec": spec}

    topic = bucketed.topic(CLUSTER)
    topic["spec"]["config"]["retention.ms"] = retention_ms
    return [topic, user("alice", *alices_operations), user("bob", "Describe")]


def _create_as_velero_does(kube: Kube, obj: dict[str, Any]) -> None:
    """Create an object without its UID, owners, status and assigned addresses. An existing object stays as it is."""
    kept = ("name", "namespace", "labels", "annotations", "finalizers")
    obj["metadata"] = {key: value for key, value in obj["metadata"].items() if key in kept}
    obj.pop("status", None)
    if obj["kind"] == "Service" and obj["spec"]["clusterIP"] != "None":
        del obj["spec"]["clusterIP"], obj["spec"]["clusterIPs"]
    try:
        kube.with_objects([obj], "create")
    except AssertionError as error:
        if "AlreadyExists" not in str(error):
            raise


def _results(futures: dict[Any, Any]) -> list[Any]:
    return [future.result(READY_S) for future in futures.values()]
