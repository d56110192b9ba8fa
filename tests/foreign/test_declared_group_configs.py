"""A work queue with dead letters is deployed from manifests alone, and used by Kafka's Java share consumer.

The checks are the consecutive steps of one cluster's life. They are one test, so that parallel workers cannot divide them.
"""

import json
import shutil
import subprocess
from contextlib import closing, contextmanager

import pytest
import yaml
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from tests.foreign.cluster import run_tool, show
from tests.foreign.share_workers import Worker
from tests.harness.cli.commands import invoke, strandline
from tests.real.clients.share_load import configure_group
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_tools import CONFIGS
from tests.real.waiting import wait_for

from strandline_cluster.model import API_VERSION

pytestmark = pytest.mark.foreign

GROUP, QUEUE, LETTERS = "mailers", "emails", "dlq.mailers"
DECLARED = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    "errors.deadletterqueue.topic.name": LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
}
STORED_BY_CLIENT = {"share.delivery.count.limit": "7"}
UNREAD_QUEUE = "emails-later"
"""The group first subscribes to this topic after the restore, so its start offset shows which configs apply."""


def manifest(kind, name, namespace=None, **spec):
    metadata = {"name": name} | ({"namespace": namespace} if namespace else {})
    reference = {} if kind == "Cluster" else {"clusterRef": {"name": "demo", "namespace": "default"}}
    return {"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": reference | spec}


def cluster_manifest(kafka_admin, **spec):
    # The clients connect without authentication. Only the letters are subject to the ACLs of the User.
    authorization = {"type": "simple", "superUsers": ["ANONYMOUS"]}
    storage = {"size": "1Gi"}
    return manifest(
        "Cluster",
        "demo",
        replicas=1,
        storage=storage,
        kafkaAdmin=kafka_admin,
        authorization=authorization,
        **spec,
    )


def user(name, config, namespace=None):
    """Return a User that may run the queue. Without `config`, it declares no group."""
    grants = [
        ("topic", LETTERS, "Write"),
        ("topic", QUEUE, "Read"),
        ("topic", UNREAD_QUEUE, "Read"),
        ("group", GROUP, "Read"),
    ]
    acls = [
        {"resource": {"type": kind, "name": resource}, "operations": [action]}
        for kind, resource, action in grants
    ]
    spec = {"access": "Tenant"} if namespace else {"authorization": {"type": "simple", "acls": acls}}
    if config is not None:
        spec["groups"] = [{"name": GROUP, "config": config}]
    username = f"{namespace}.{name}" if namespace else name
    return manifest("User", name, namespace, authentication={"type": "oauth"}, username=username, **spec)


class Site:
    """One `strandline dev` with a bucket."""

    def __init__(self, folder):
        self.folder = folder
        self.bucket = folder / "bucket"
        self.cluster = self._new_cluster("first")

    def _new_cluster(self, name):
        options = ("--bucket", str(self.bucket), "--config", "share.coordinator.state.topic.num.partitions=1")
        return DevCluster(self.folder / name, options=options, internal_partitions=1)

    def run(self, *words):
        return strandline(*words, "--data-dir", self.cluster.data_dir)

    def apply(self, *documents):
        directory = self.folder / "manifests"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        for number, document in enumerate(documents):
            (directory / f"{number}.yaml").write_text(yaml.safe_dump(document))
        show(self.run("apply", "-f", directory))

    def wait_for_user(self, name, reason, namespace="default"):
        """Return the message of the condition Ready, once it has this reason for the current spec."""

        def message():
            obj = json.loads(self.run("get", "users", name, "--namespace", namespace, "-o", "json"))
            status = obj.get("status") or {}
            if status.get("observedGeneration") != obj["metadata"]["generation"]:
                return None
            (ready,) = (condition for condition in status["conditions"] if condition["type"] == "Ready")
            return ready["reason"] == reason and ready["message"]

        found = wait_for(
            message, lambda: self.run("get", "users", "--namespace", namespace, "-o", "yaml"), 0.3
        )
        show(f"user/{name}: {reason}: {found}")
        return found

    def kafka_configs(self, *arguments, ok=True):
        selection = ("--bootstrap-server", self.cluster.bootstrap, "--entity-type", "groups")
        done = run_tool(CONFIGS, [*selection, *arguments], ok=ok)
        return (done.stdout + done.stderr).decode()

    def described(self):
        """Return the configs that `kafka-configs.sh` shows. It finds the group without being given its name."""
        lines = self.kafka_configs("--describe").splitlines()
        return dict(line.split()[0].split("=", 1) for line in lines if "sensitive=" in line)

    def replace_from_bucket(self):
        self.run("tier", "flush")
        self.cluster.stop()
        (source,) = json.loads(strandline("tier", "ls", "--bucket", self.bucket, "--json"))["clusters"]
        self.cluster = self._new_cluster("restored")
        show(
            self.run(
                "tier", "restore", "--bucket", self.bucket, "--from", source["clusterId"], "--brokers", 1
            )
        )
        self.apply(cluster_manifest("None"))
        self.cluster.start()


@pytest.fixture
def site(tmp_path_factory):
    made = Site(tmp_path_factory.mktemp("queue"))
    try:
        made.cluster.start()
        configure_group(made.cluster.bootstrap, GROUP, STORED_BY_CLIENT)
        yield made
    finally:
        made.cluster.stop(kill=True)


def produce_jobs(bootstrap, topic):
    """Write 100 committed and 20 aborted jobs. Return the committed ones by offset. Workers reject every tenth job."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "jobs"})
    producer.init_transactions(60)
    committed = {}
    for first, count, commits in ((0, 50, True), (50, 20, False), (70, 50, True)):
        written = {}

        def note(error, message, written=written):
            assert error is None
            written[message.offset()] = message.value()

        producer.begin_transaction()
        for number in range(first, first + count):
            producer.produce(
                topic, f"{'valid' if number % 10 else 'invalid'} {topic} {number}", on_delivery=note
            )
        assert producer.flush(60) == 0
        if commits:
            producer.commit_transaction(60)
            committed |= written
        else:
            producer.abort_transaction(60)
    assert len(committed) == 100
    return committed


@contextmanager
def java_worker(site, topic):
    properties = site.folder / "worker.properties"
    properties.write_text(
        f"bootstrap.servers={site.cluster.bootstrap}\ngroup.id={GROUP}\nshare.acknowledgement.mode=explicit\n"
    )
    worker = Worker(program_command("ShareWorker", str(properties), "0", topic), site.folder / f"{topic}.txt")
    try:
        yield worker
    finally:
        worker.process.terminate()
        try:
            worker.process.wait(30)
        except subprocess.TimeoutExpired:
            worker.process.kill()
            worker.process.wait()


def letters_of(bootstrap, topic):
    """Return the values of the letters for a topic, by the offset of the failed job."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "letters", "enable.partition.eof": True}
    found = {}
    with closing(Consumer(settings | {"enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(LETTERS, 0, 0)])
        while (letter := consumer.poll(30)).error() is None:
            headers = dict(letter.headers())
            if headers["__dlq.errors.topic"] == topic.encode():
                found[int(headers["__dlq.errors.offset"])] = letter.value()
        assert letter.error().code() == KafkaError._PARTITION_EOF
    return found


def check_queue(site, topic):
    """A worker that starts after the jobs were written gets exactly the committed ones, and each rejection has a letter."""
    committed = produce_jobs(site.cluster.bootstrap, topic)
    rejected = {offset: value for offset, value in committed.items() if value.startswith(b"invalid")}
    with java_worker(site, topic) as worker:
        wait_for(
            lambda: (
                {attempt.record[2] for attempt in worker.attempts() if attempt.confirmed_ms}
                >= committed.keys()
            ),
            lambda: worker.output.read_text()[-2000:] + site.cluster.tail(),
        )
        wait_for(lambda: letters_of(site.cluster.bootstrap, topic) == rejected, site.cluster.tail, 0.5)
    delivered = {attempt.record[2] for attempt in worker.attempts()}
    assert delivered == committed.keys()
    show(
        f"{topic}: {len(delivered)} jobs delivered, all of them committed; {len(rejected)} rejected, each with a letter"
    )


def check_that_a_queue_with_dead_letters_needs_only_manifests(site):
    site.apply(
        cluster_manifest("None", tenants=[{"namespace": "shop"}]),
        user("mailer", DECLARED),
        manifest("Topic", QUEUE, partitions=1),
        manifest("Topic", UNREAD_QUEUE, partitions=1),
        manifest("Topic", LETTERS, partitions=1, config={"errors.deadletterqueue.group.enable": "true"}),
    )
    site.wait_for_user("mailer", "Ready")
    check_queue(site, QUEUE)


def check_that_kafka_configs_shows_the_values_and_cannot_alter_them(site):
    assert site.described() == DECLARED
    change = ("--entity-name", GROUP, "--alter", "--add-config", "share.auto.offset.reset=latest")
    response = site.kafka_configs(*change, ok=False)
    assert "PolicyViolationException: User mailer declares the configs of this group" in response
    assert "dead-letter topic: dlq.mailers" in site.run("groups", "describe", GROUP)
    altered = invoke(
        "groups", "alter", GROUP, "--unset", "share.isolation.level", "--data-dir", site.cluster.data_dir
    )
    assert altered.exit_code == 1
    assert "User mailer declares" in altered.output


def check_that_the_first_user_keeps_the_group_also_after_a_restart(site):
    latest = {"share.auto.offset.reset": "latest"}
    # Brokers would prefer this name if the operator stored both declarations.
    site.apply(user("another", latest), user("app", latest, namespace="shop"))
    assert "User mailer already declares" in site.wait_for_user("another", "ResourceConflict")
    site.wait_for_user("app", "OutsideTenant", "shop")
    assert site.described() == DECLARED
    site.cluster.stop()
    site.cluster.start()
    # The response to a new generation shows that the restarted operator has decided again.
    site.apply(user("another", latest | STORED_BY_CLIENT))
    site.wait_for_user("another", "ResourceConflict")
    assert site.described() == DECLARED


def check_that_a_restored_cluster_has_the_configs_before_the_users_return(site):
    site.replace_from_bucket()
    assert "mailer" not in site.run("get", "users", "-o", "name")
    assert site.described() == DECLARED
    # The ACLs of a User return with the User. Until then, its letters wait unless it is a super user.
    document = cluster_manifest("None")
    document["spec"]["authorization"]["superUsers"].append("mailer")
    site.apply(document)
    check_queue(site, UNREAD_QUEUE)


def check_that_the_values_of_a_client_apply_again_when_the_entry_is_removed(site):
    site.apply(user("mailer", DECLARED))
    site.wait_for_user("mailer", "Ready")
    assert site.described() == DECLARED
    site.apply(user("mailer", None))
    site.wait_for_user("mailer", "Ready")
    wait_for(lambda: site.described() == STORED_BY_CLIENT, interval_s=0.5)


def check_that_deleting_a_user_warns_about_its_groups(site):
    site.apply(user("mailer", DECLARED))
    deleted = invoke("delete", "user", "mailer", "--data-dir", site.cluster.data_dir)
    assert deleted.exit_code == 0, deleted.output
    assert "user/mailer declares the configs of mailers" in deleted.stderr


def test_a_work_queue_from_manifests(site):
    check_that_a_queue_with_dead_letters_needs_only_manifests(site)
    check_that_kafka_configs_shows_the_values_and_cannot_alter_them(site)
    check_that_the_first_user_keeps_the_group_also_after_a_restart(site)
    check_that_a_restored_cluster_has_the_configs_before_the_users_return(site)
    check_that_the_values_of_a_client_apply_again_when_the_entry_is_removed(site)
    check_that_deleting_a_user_warns_about_its_groups(site)
