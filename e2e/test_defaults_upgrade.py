"""Clusters of 0.7.0 get this version's defaults without locking out a client, and a new Cluster returns to 0.7.0 closed.

    small        no listeners, so 0.7.0 has left it open
    scram        passwords but no authorization; its client has no ACL, and another User has one for the same topic
    production   production.yaml of 0.7.0
    demo         created by the new operator, without listeners

Each has a client that writes and reads throughout, with a copy of its Secret. The steps are those of
docs/guides/upgrade.md. The tests share one upgrade of the operator, and run in this order.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from e2e import documented, installation, operators, production
from e2e.bucketed import Bucket
from e2e.demo import READY_S, Demo
from e2e.environment import Release
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.names import SYSTEM
from e2e.secret_clients import SecretClients, allow, resource, user

pytestmark = pytest.mark.e2e

NAMESPACE, TOPIC = production.TENANT, "load"
ROLLED_S = 600.0
# A single broker is unreachable while it restarts. Any other error means that a client was locked out.
DURING_RESTART = {"_TRANSPORT", "_TRANSPORT during SASL", "_ALL_BROKERS_DOWN", "_RESOLVE"}


@dataclass(frozen=True)
class Site:
    kube: Kube
    clients: SecretClients
    folder: Path
    small: Demo
    scram: Demo
    production: Demo
    demo: Demo

    def apply(self, *objects):
        self.kube.with_objects(objects, "apply", "--namespace", NAMESPACE)

    def start_load(self, name, folder, topic=TOPIC):
        self.clients.run_until_stopped(name, "load", folder, topic)
        self.clients.wait_for_file(f"{folder}/working")


def _topic(cluster):
    return resource("Topic", cluster, clusterRef={"name": cluster}, topicName=TOPIC)


def _smallest(name, **spec):
    # Fewer internal partitions only save time.
    return resource("Cluster", name, replicas=1, config={"offsets.topic.num.partitions": 1}, **spec)


def _containers(*clusters):
    return {pod.container_id for cluster in clusters for pod in cluster.brokers()}


def _template_image(cluster):
    stateful_set = cluster.kube.apps.read_namespaced_stateful_set(
        f"{cluster.name}-broker", cluster.namespace, _request_timeout=15
    )
    return stateful_set.spec.template.spec.containers[0].image


def _wait_for_image(image, *clusters):
    for cluster in clusters:
        wait_for(
            lambda cluster=cluster: {pod.image for pod in cluster.brokers()} == {image} and cluster.is_well(),
            ROLLED_S,
            f"{cluster.name} to run {image}",
            interval_s=2.0,
        )


def _wait_for_operator(kube, *clusters):
    active, _ = operators.active_and_standby(kube)
    for cluster in clusters:
        operators.wait_for_passes(kube, active, cluster.namespace, cluster.name, count=2)
        cluster.wait_until_ready()


@pytest.fixture(scope="module")
def site(
    kube: Kube, bucket: Bucket, previous_release: Release, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    installation.reset(kube)
    short_wait = f"--set-json=operator.env={json.dumps([installation.SHORT_ADDRESS_WAIT])}"
    installation.install_image(kube, previous_release.image, previous_release.chart, short_wait)
    site = Site(
        kube,
        SecretClients(kube, NAMESPACE),
        tmp_path_factory.mktemp("defaults"),
        small=Demo(kube, NAMESPACE, "small"),
        scram=Demo(kube, NAMESPACE, "scram"),
        production=Demo(kube, production.HOME, production.CLUSTER),
        demo=Demo(kube, NAMESPACE),
    )
    production.follow_guide(kube, bucket, site.folder, manifest=previous_release.production_manifest)
    listener = {"name": "USERS", "port": 9092, "authentication": {"type": "scram-sha-512"}}
    reference = {"name": production.CLUSTER, "namespace": production.HOME}
    site.apply(
        *(_smallest("small"), _topic("small")),
        *(_smallest("scram", listeners=[listener]), _topic("scram")),
        *(user("alice", "scram", allow("topic", TOPIC, "Read")), user("bob", "scram")),
        resource("Topic", "production", clusterRef=reference, topicName=f"shop.{TOPIC}", partitions=3),
    )
    site.clients.start()
    for plural in ("clusters", "topics", "users"):
        wait_for(lambda plural=plural: all(map(is_ready, kube.customs(NAMESPACE, plural))), READY_S, plural)
    site.start_load(
        "small", site.clients.store_files("open", {"bootstrap.servers": site.small.inside().encode()})
    )
    site.start_load("scram", site.clients.copy_secret("bob"))
    site.start_load("production", site.clients.copy_secret("checkout"), f"shop.{TOPIC}")
    yield site
    if not kube.environment.keep:
        installation.clean_up(kube, SYSTEM, NAMESPACE, production.HOME)


def test_the_new_operator_restarts_no_broker_and_holds_only_the_open_clusters(site: Site) -> None:
    former = (site.small, site.scram, site.production)
    containers = _containers(*former)
    documented.run(site.kube.environment, "upgrade-operator")
    site.apply(_smallest("demo"), _topic("demo"))
    _wait_for_operator(site.kube, *former)
    assert _containers(*former) == containers
    for cluster in (site.small, site.scram):
        print(f"{cluster.name}: {condition(cluster.cluster(), 'ImageHeld')['message']}")
        assert condition(cluster.cluster(), "Stalled")["status"] == "False"
    assert not condition(site.production.cluster(), "ImageHeld")
    assert "9092 plaintext admitted" in site.clients.run("anonymous", "small-broker-0.small-brokers")

    site.demo.wait_until_ready()
    site.clients.run_until_stopped("anonymous", "anonymous", "demo-broker-0.demo-brokers", "--repeat")
    assert site.clients.run("write", site.clients.copy_secret("demo-admin"), TOPIC, "-1") == "ok"


def test_open_clusters_keep_their_image_until_the_printed_lines_are_applied(
    site: Site, previous_release: Release
) -> None:
    image, held = site.kube.environment.image, (site.small, site.scram)
    containers = _containers(*held)
    for cluster in (*held, site.production):
        cluster.patch({"image": image})
    for cluster in held:
        wait_for(
            lambda cluster=cluster: condition(cluster.cluster(), "Stalled").get("reason") == "ImageHeld",
            READY_S,
            f"{cluster.name} to stall",
        )
        cluster.wait_until_ready()
        assert _template_image(cluster) == previous_release.image
    assert _containers(*held) == containers

    for cluster in held:
        documented.run(site.kube.environment, "state-openings", site.folder, {"CLUSTER": cluster.name})
    _wait_for_image(image, *held)
    assert not any(condition(cluster.cluster(), "ImageHeld") for cluster in held)


def test_production_needs_no_edit_and_accepts_the_new_manifest(site: Site) -> None:
    kube, image = site.kube, site.kube.environment.image
    assert _template_image(site.production) == image

    def secrets():
        names = ("admin", "production-tls", "production-ca")
        return kube.kubectl(
            "get", "secrets", *names, "--namespace", production.HOME, "--output=jsonpath={..data}"
        )

    before, running = secrets(), site.production.cluster()["spec"]
    cluster, admin = yaml.safe_load_all(production.MANIFEST.read_text())
    cluster["spec"] |= {"tiering": running["tiering"], "pod": running["pod"]}
    kube.with_objects([cluster, admin], "apply")
    assert "listeners" not in site.production.cluster()["spec"]
    _wait_for_image(image, site.production)
    assert secrets() == before
    assert (
        site.clients.run("write", site.clients.copy_secret("admin", production.HOME), "shop.load", "-1")
        == "ok"
    )


def test_all_clusters_return_by_the_guide(site: Site, previous_release: Release) -> None:
    clusters = (site.small, site.scram, site.production, site.demo)
    for name in ("former-defaults.yaml", "admin.yaml"):
        (site.folder / name).write_text(documented.sample(f"# {name}"))
    containers = _containers(site.demo)
    documented.run(site.kube.environment, "state-defaults", site.folder)
    defaults = yaml.safe_load(
        documented.sample("# former-defaults.yaml").replace("demo-tls", "production-tls")
    )
    site.production.patch({"listeners": defaults["spec"]["listeners"]})
    site.start_load("demo", site.clients.copy_secret("admin"))
    site.production.flush()
    site.demo.wait_until_ready()
    assert _containers(site.demo) == containers, "the written defaults restart no broker"

    for cluster in clusters:
        cluster.patch({"image": previous_release.image})
    _wait_for_image(previous_release.image, *clusters)
    containers = _containers(*clusters)
    site.kube.helm("rollback", installation.RELEASE, "1", "--namespace", SYSTEM, "--wait")
    _wait_for_operator(site.kube, *clusters)
    assert _containers(*clusters) == containers, "the earlier operator has restarted a broker"

    # After an edit, the operator of 0.7.0 builds the template by its own rules.
    containers = _containers(site.demo)
    site.demo.patch({"podSpread": "Required"})
    wait_for(lambda: _containers(site.demo) != containers, READY_S, "demo to restart")
    site.demo.wait_until_ready()
    site.apply(user("stranger", "demo"))
    wait_for(lambda: is_ready(site.kube.custom(NAMESPACE, "users", "stranger")), READY_S, "the User")
    assert (
        site.clients.run("write", site.clients.copy_secret("stranger"), TOPIC, "0")
        == "TOPIC_AUTHORIZATION_FAILED"
    )


@pytest.mark.parametrize("name", ["small", "scram", "production", "demo"])
def test_no_client_was_locked_out(site: Site, name: str) -> None:
    summary = site.clients.result(name)
    print(f"{name}: {summary}")
    assert summary["errors"].keys() <= DURING_RESTART
    # These two topics also have the record of an administrator.
    foreign_records = int(name in ("production", "demo"))
    assert summary["sent"] == summary["acknowledged"] == summary["received"] - foreign_records


def test_the_new_cluster_never_admitted_a_client_without_credentials(site: Site) -> None:
    outcomes = site.clients.result("anonymous")
    print(outcomes)
    assert outcomes["9093 TLS rejected"]
    assert not [outcome for outcome in outcomes if outcome.endswith("admitted")]
