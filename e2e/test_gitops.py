"""Argo CD deploys manifests/gitops, and then syncs everyday commits while a tenant's producer runs.

The tests are the steps of one story, and each begins where the one before has ended.
"""

import json
import os
import time
import uuid
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import yaml

import strandline
from e2e import documented, installation
from e2e.argocd import SYNC_S, ArgoCD, Repository
from e2e.demo import Demo
from e2e.kube import Kube, condition, wait_for
from e2e.names import DEPLOYMENT, SYSTEM
from e2e.production import APPLICATION, CLUSTER, HOME, TENANT, WORKING_S, start_application
from e2e.steady_producer import SteadyProducer

pytestmark = pytest.mark.e2e

ORDERS, EMAILS, CLIENTS_TOPIC = "shop.orders", "shop.emails", "shop.user_events"
CLUSTER_FILE = "production/cluster.yaml"
MONTH_MS = 30 * 86_400_000


@dataclass(frozen=True, slots=True)
class Site:
    """What the steps share."""

    kube: Kube
    git: Repository
    argo: ArgoCD
    cluster: Demo
    producer: SteadyProducer
    bucket_url: str
    programs: Path

    def application(self, *arguments: str) -> Any:
        """Run a command of the tenant's client, and return its result."""
        return json.loads(installation.in_client(self.kube, TENANT, *APPLICATION, *arguments))

    def wait_until_gone(self, name: str) -> None:
        """Wait for the end of an Application's deletion."""
        began = time.monotonic()
        wait_for(lambda: not self.argo.application(name), SYNC_S, f"the deletion of {name}", 2.0)
        print(f"{name}: deleted after {time.monotonic() - began:.0f} s")

    def cluster_events(self, uid: str) -> list[str]:
        """Return the reasons of one Cluster object's Events."""
        selector = f"--field-selector=involvedObject.uid={uid}"
        reasons = "--output=jsonpath={.items[*].reason}"
        return self.kube.kubectl("get", "events", "--namespace", HOME, selector, reasons).split()


def _fill_in(git: Repository, kube: Kube, tiering: dict[str, Any]) -> None:
    """Set the marked values."""
    environment = kube.environment
    repository, tag = environment.repository_and_tag
    values = {
        "image": {"repository": repository, "tag": tag, "pullPolicy": environment.pull_policy},
        "brokers": {"volumePermissions": "brokers.volumePermissions=true" in environment.helm_arguments},
        "operator": {"env": [installation.SHORT_ADDRESS_WAIT]},
    }
    for name in ("operator", "production", "shop"):
        git.set_marked(f"applications/{name}.yaml", "repoURL", git.url)
    git.set_marked("applications/shop.yaml", "sourceRepos", [git.url])
    git.set_marked("applications/operator.yaml", "valuesObject", values)
    git.set_marked(CLUSTER_FILE, "image", environment.image)
    git.set_marked(CLUSTER_FILE, "resources", {"requests": {"cpu": "300m", "memory": "256Mi"}})
    git.set_marked(CLUSTER_FILE, "tiering", tiering)


@pytest.fixture(scope="module")
def site(kube: Kube, bucket: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    if not os.environ.get("E2E_GIT_TREE"):
        pytest.skip("Argo CD is missing: E2E_GIT_TREE and E2E_GIT_URL are not set")
    git = Repository(Path(os.environ["E2E_GIT_TREE"]), os.environ["E2E_GIT_URL"])
    argo = ArgoCD(kube, git)
    argo.remove_applications()
    installation.reset(kube)
    prefix = uuid.uuid4().hex
    location = {"bucket": bucket["bucket"], "prefix": prefix, "endpointUrl": bucket["endpoint"]}
    git.copy_example()
    _fill_in(
        git, kube, location | {"region": "us-east-1", "credentialsSecret": {"name": "bucket-credentials"}}
    )
    git.commit("Deploy Strandline")
    producer = SteadyProducer(kube, (ORDERS, EMAILS, CLIENTS_TOPIC))
    programs = tmp_path_factory.mktemp("gitops")
    yield Site(
        kube, git, argo, Demo(kube, HOME, CLUSTER), producer, f"s3://{bucket['bucket']}/{prefix}", programs
    )
    if not kube.environment.keep:
        producer.stop()
        argo.remove_applications()
        installation.reset(kube)


def test_the_first_sync_makes_every_application_healthy(site: Site, bucket: dict[str, str]) -> None:
    keys = {"ACCESS_KEY": bucket["access_key"], "SECRET_KEY": bucket["secret_key"]}
    documented.run(site.kube.environment, "bucket-secret", placeholders=keys)
    documented.run(site.kube.environment, "argo-cd", site.git.tree)
    for name in ("strandline", "production", "shop"):
        assert "Degraded" not in site.argo.wait_for_sync(name)
    # Without the health checks, a synced object would have no health.
    assert "3 brokers run" in site.argo.resource_health("production", "Cluster", CLUSTER)["message"]
    assert site.argo.resource_health("shop", "User", "mailer")["status"] == "Healthy"

    start_application(site.kube, site.programs)
    assert site.application("add", CLIENTS_TOPIC) == ""
    site.producer.start()
    site.producer.assert_nothing_is_missing()


def test_a_mistyped_image_is_degraded_until_it_is_reverted(site: Site) -> None:
    site.cluster.wait_until_ready()
    site.git.set_marked(CLUSTER_FILE, "image", f"{site.kube.environment.image}-typo")
    site.git.commit("Mistype the image")
    site.argo.wait_for_sync("production", "Degraded")
    message = site.argo.resource_health("production", "Cluster", CLUSTER)["message"]
    print(message)
    assert "-typo" in message
    assert sum(pod.ready for pod in site.cluster.brokers()) == 2
    site.producer.assert_nothing_is_missing()

    site.git.revert()
    site.argo.wait_for_sync("production")
    site.cluster.wait_until_ready()
    site.producer.assert_nothing_is_missing()


@pytest.mark.parametrize(
    ("policy", "path", "name", "topic"),
    [("Retain", "shop/orders.yaml", "orders", ORDERS), ("Delete", "shop/mail-queue.yaml", "emails", EMAILS)],
    ids=["Retain", "Delete"],
)
def test_a_renamed_topic_keeps_its_records(site: Site, policy: str, path: str, name: str, topic: str) -> None:
    site.git.replace(path, f"topicName: {topic}\n", f"topicName: {topic}\n  deletionPolicy: {policy}\n")
    site.git.commit(f"Set the deletion policy {policy}")
    site.argo.wait_for_sync("shop")

    site.git.replace(path, f" name: {name}\n", f" name: renamed-{name}\n")
    site.git.commit("Rename the Topic")
    assert "Degraded" not in site.argo.wait_for_sync("shop")
    assert site.kube.custom(TENANT, "topics", name) is None
    site.producer.assert_nothing_is_missing()


def test_a_clients_topic_moves_into_git_and_is_then_protected(site: Site) -> None:
    topic = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "Topic",
        "metadata": {"name": "user-events", "namespace": TENANT},
        "spec": {
            "clusterRef": {"name": CLUSTER, "namespace": HOME},
            "topicName": CLIENTS_TOPIC,
            "config": {"retention.ms": "30d"},
        },
    }
    (site.git.tree / "shop/user-events.yaml").write_text(yaml.safe_dump(topic))
    site.git.commit("Declare the client's topic")
    assert "Degraded" not in site.argo.wait_for_sync("shop")
    wait_for(lambda: site.application("retention", CLIENTS_TOPIC) == MONTH_MS, WORKING_S, "Git's retention")
    assert site.application("remove", CLIENTS_TOPIC) == "POLICY_VIOLATION"
    site.producer.assert_nothing_is_missing()


def test_a_reverted_retention_typo_deletes_nothing(site: Site) -> None:
    def is_pending() -> bool:
        topic = site.kube.custom(TENANT, "topics", "renamed-orders")
        return condition(topic, "RetentionPending").get("status") == "True"

    site.git.replace("shop/orders.yaml", "retention.ms: 30d", "retention.ms: 30")
    site.git.commit("Mistype the retention")
    assert "Degraded" not in site.argo.wait_for_sync("shop")
    wait_for(is_pending, WORKING_S, "the condition RetentionPending")
    assert site.application("retention", ORDERS) == MONTH_MS

    site.git.revert()
    assert "Degraded" not in site.argo.wait_for_sync("shop")
    wait_for(lambda: not is_pending(), WORKING_S, "the revert to cancel the change")
    site.producer.assert_nothing_is_missing()


def _assert_in_bucket(site: Site, bucket: dict[str, str], acknowledged: dict[str, set[str]]) -> None:
    credentials = site.programs.with_name("credentials")
    credentials.mkdir(exist_ok=True)
    (credentials / "AWS_ACCESS_KEY_ID").write_text(bucket["access_key"])
    (credentials / "AWS_SECRET_ACCESS_KEY").write_text(bucket["secret_key"])
    for topic, values in acknowledged.items():
        with warnings.catch_warnings():
            # The producer continues during the flush, and only the records from before the deletion are required.
            warnings.filterwarnings("ignore", "the brokers had later records", strandline.ReadWarning)
            records = strandline.read(
                topic,
                values="text",
                bucket=site.bucket_url,
                endpoint_url=bucket["host_endpoint"],
                region="us-east-1",
                credentials_directory=credentials,
            )
        assert not values - set(pa.table(records)["value"].to_pylist()), (
            f"the bucket lacks records of {topic}"
        )
    print(f"the bucket has all {sum(map(len, acknowledged.values()))} records from before the deletion")


def test_a_pruned_cluster_is_flushed_and_returns_with_a_revert(site: Site, bucket: dict[str, str]) -> None:
    uid, acknowledged = site.cluster.cluster()["metadata"]["uid"], site.producer.acknowledged()
    site.git.git("rm", CLUSTER_FILE)
    site.git.commit("Remove the Cluster")
    site.argo.wait_for_sync("production", "Degraded")  # The administrator's User has no Cluster.
    assert site.kube.custom(HOME, "clusters", CLUSTER) is None
    assert "Flushed" in site.cluster_events(uid)
    _assert_in_bucket(site, bucket, acknowledged)
    site.argo.wait_for_sync("shop", "Degraded")

    site.git.revert()
    site.argo.wait_for_sync("production")
    site.argo.wait_for_sync("shop")
    site.producer.assert_nothing_is_missing()
    assert "RestoreSkipped" not in site.cluster_events(site.cluster.cluster()["metadata"]["uid"])


def test_deleting_the_operator_first_stalls_the_cluster_until_the_operator_returns(site: Site) -> None:
    site.cluster.wait_until_ready()
    uid = site.cluster.cluster()["metadata"]["uid"]
    site.argo.delete("strandline")
    site.wait_until_gone("strandline")
    site.argo.wait_for_sync("production", "Degraded")
    site.producer.assert_nothing_is_missing()

    site.argo.delete("production")
    wait_for(lambda: "deletionTimestamp" in site.cluster.cluster()["metadata"], WORKING_S, "the deletion")
    stalled = condition(site.cluster.cluster(), "Stalled")
    print(stalled["message"])
    assert (stalled["status"], stalled["reason"]) == ("True", "OperatorRemoved")

    site.argo.apply("applications/operator.yaml")
    site.wait_until_gone("production")
    assert "Flushed" in site.cluster_events(uid)
    for name in ("shop", "strandline"):
        site.argo.delete(name)
        site.wait_until_gone(name)


def test_one_application_with_the_chart_and_the_cluster_is_flushed_and_deleted(
    site: Site, bucket: dict[str, str]
) -> None:
    """This Application has Argo CD's default, the foreground deletion."""
    application = yaml.safe_load((site.git.tree / "applications/operator.yaml").read_text())
    chart = application["spec"].pop("source")
    folders = [
        {"repoURL": site.git.url, "targetRevision": "main", "path": path} for path in ("production", "shop")
    ]
    application["spec"]["sources"] = [chart, *folders]
    site.producer.stop()
    site.kube.with_objects([application], "apply")
    site.argo.wait_for_sync("strandline")
    # The deleted User's password is gone, so the application needs the new Secret.
    start_application(site.kube, site.programs)
    site.producer.start()
    site.producer.assert_nothing_is_missing()

    uid, acknowledged = site.cluster.cluster()["metadata"]["uid"], site.producer.acknowledged()
    site.argo.delete("strandline")
    site.wait_until_gone("strandline")
    print(site.cluster_events(uid))
    assert {"RestartingToFlush", "Flushed"} <= set(site.cluster_events(uid))
    assert not site.kube.kubectl("get", "deployment", DEPLOYMENT, "-n", SYSTEM, "--ignore-not-found")
    wait_for(lambda: not site.cluster.brokers(), WORKING_S, "the brokers to stop")
    _assert_in_bucket(site, bucket, acknowledged)
