"""A Cluster that has only `tiering` comes back after its namespace is deleted, and never replaces a source that is alive.

The tests follow one cluster and run in order: its first start, its manifests in a second Kubernetes cluster, its loss
under load, and its suspension. An idle cluster of the previous release without tails shows only every five minutes that
it is alive, so it runs meanwhile, and is judged last.
"""

import contextlib
import json
import random
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import pytest

from e2e import bucketed, installation
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT, Release
from e2e.kube import Kube, condition, is_ready, wait_for
from e2e.production import APPLICATION
from e2e.second_cluster import applied_elsewhere
from strandline_tiered.formats.cluster_record import REFRESH_INTERVAL_MS
from strandline_tiered.formats.keys import parse_cluster_id

pytestmark = pytest.mark.e2e

HOME, OLD_HOME, CLIENTS = "strandline-smallest", "strandline-previous", "strandline-transfers"
CLUSTER, TOPIC, PARTITIONS = "demo", "transfers", 3
MAX_LOSS_S = 15.0
TAIL_INTERVAL_S = 10
WITHOUT_POINTS = {"tiering_restore_point_interval_ms": 0}


@dataclass(frozen=True, slots=True)
class Site:
    """The manifests of one namespace, and the Cluster that they create."""

    demo: Demo
    bucket: bucketed.Bucket
    prefix: str

    def manifests(self, **more_spec: Any) -> list[dict[str, Any]]:
        """Return the bucket's Secret, a Cluster that has only `tiering`, and a Topic."""
        cluster = bucketed.cluster(self.demo.kube.environment, CLUSTER, self.bucket, self.prefix)
        cluster["spec"] = {"tiering": cluster["spec"]["tiering"], **more_spec}
        topic = {
            "apiVersion": cluster["apiVersion"],
            "kind": "Topic",
            "metadata": {"name": TOPIC},
            "spec": {"clusterRef": {"name": CLUSTER}, "partitions": PARTITIONS},
        }
        return [bucketed.secret(self.bucket), cluster, topic]

    def apply(self, **more_spec: Any) -> None:
        """Create the namespace and apply the manifests."""
        self.demo.kube.kubectl("create", "namespace", self.demo.namespace)
        self.demo.kube.with_objects(self.manifests(**more_spec), "apply", "--namespace", self.demo.namespace)

    def wait_until_ready(self) -> None:
        """Wait for the Cluster and the Topic."""
        self.demo.wait_until_ready()
        wait_for(
            lambda: is_ready(self.demo.kube.custom(self.demo.namespace, "topics", TOPIC)), READY_S, TOPIC
        )

    def object_keys(self) -> list[str]:
        """Return the keys in the bucket, without the prefix."""
        return [key.partition("/")[2] for key in bucketed.list_keys(self.bucket, f"{self.prefix}/")]

    def cluster_ids(self) -> set[str]:
        """Return the ids under which the bucket has objects."""
        folders = {key.partition("/")[0] for key in self.object_keys()}
        return set(filter(parse_cluster_id, folders))

    def containers(self) -> set[str]:
        """Return the ids of the brokers' containers."""
        return {pod.container_id for pod in self.demo.brokers()}


@dataclass(frozen=True, slots=True)
class Watched:
    """A running source, the same manifests in a second Kubernetes cluster, and the source's containers before that."""

    site: Site
    second: Demo
    containers: set[str]


@contextlib.contextmanager
def _site(kube: Kube, namespace: str, bucket: bucketed.Bucket) -> Iterator[Site]:
    installation.remove_namespace(kube, namespace)
    yield Site(Demo(kube, namespace, CLUSTER), bucket, uuid.uuid4().hex)
    if not kube.environment.keep:
        installation.remove_namespace(kube, namespace)


@contextlib.contextmanager
def _watched(site: Site) -> Iterator[Watched]:
    containers = site.containers()
    with applied_elsewhere(site.demo, site.manifests(), site.bucket) as second:
        yield Watched(site, second, containers)


@pytest.fixture(scope="module")
def site(operator: Kube, bucket: bucketed.Bucket) -> Iterator[Site]:
    with _site(operator, HOME, bucket) as smallest:
        smallest.apply()
        smallest.wait_until_ready()
        yield smallest


@pytest.fixture(scope="module")
def old_site(operator: Kube, bucket: bucketed.Bucket, previous_release: Release) -> Iterator[Site]:
    with _site(operator, OLD_HOME, bucket) as old:
        old.apply(image=previous_release.image, replicas=1, brokerConfig=WITHOUT_POINTS)
        yield old


@pytest.fixture(scope="module")
def idle(old_site: Site) -> Iterator[Watched]:
    old_site.wait_until_ready()
    with _watched(old_site) as watched:
        yield watched


@pytest.fixture(scope="module")
def busy(site: Site) -> Iterator[Watched]:
    kube = site.demo.kube
    _start_client(site)
    installation.in_client(
        kube,
        CLIENTS,
        "sh",
        "-c",
        f"{' '.join(APPLICATION)} transact {TOPIC} > /data/commits 2> /data/errors &",
    )
    wait_for(lambda: _commit_times(kube), READY_S, "the first commit", interval_s=1.0)
    with _watched(site) as watched:
        yield watched
    if not kube.environment.keep:
        installation.remove_namespace(kube, CLIENTS)


def _start_client(site: Site) -> None:
    """Start a pod with the administrator's present Secret, in a namespace that outlives the Cluster's."""
    kube = site.demo.kube
    installation.remove_namespace(kube, CLIENTS)
    kube.kubectl("create", "namespace", CLIENTS)
    data = kube.core.read_namespaced_secret(f"{CLUSTER}-admin", HOME).data
    kube.core.create_namespaced_secret(CLIENTS, {"metadata": {"name": "admin"}, "data": data})
    installation.start_client_pod(kube, CLIENTS, secret="admin")
    installation.copy_to_client(kube, CLIENTS, ROOT / "e2e/client/application.py")


def _commit_times(kube: Kube) -> dict[str, float]:
    """Return the Unix time of each acknowledged commit, by the value that its transaction wrote."""
    lines = installation.in_client(kube, CLIENTS, "cat", "/data/commits").split("\n")[:-1]
    return {value: float(at) for value, at in map(str.split, lines)}


def _restore_of(cluster: Demo) -> dict[str, Any]:
    return dict(cluster.cluster().get("status", {}).get("restore", {}))


def _created_at(cluster: Demo) -> datetime:
    return datetime.fromisoformat(cluster.cluster()["metadata"]["creationTimestamp"])


def _seconds_until(cluster: Demo, condition_type: str) -> float:
    """Return the time from the Cluster's creation to the last change of a condition."""
    changed_at = datetime.fromisoformat(condition(cluster.cluster(), condition_type)["lastTransitionTime"])
    return (changed_at - _created_at(cluster)).total_seconds()


def _wait_for_stall(cluster: Demo, timeout_s: float = READY_S) -> str:
    def stalled_message() -> str:
        stalled = condition(cluster.cluster(), "Stalled")
        return str(stalled["message"]) if stalled.get("status") == "True" else ""

    return wait_for(
        stalled_message, timeout_s, f"the Cluster in {cluster.namespace} to stall", interval_s=0.5
    )


def _assert_stalls(watched: Watched, evidence: str, timeout_s: float = 60.0) -> None:
    """Check that the second Cluster stalls without brokers or objects, and that the source's brokers stay."""
    message = _wait_for_stall(watched.second, timeout_s)
    print(f"\nstalled after {_seconds_until(watched.second, 'Stalled'):.0f} s: {message}")
    restore, source = _restore_of(watched.second), watched.site.demo.cluster()
    assert (restore["reason"], restore["liveClusterId"]) == ("SourceAlive", source["status"]["clusterId"])
    assert evidence in message
    stateful_sets = watched.second.kube.apps.list_namespaced_stateful_set(watched.second.namespace).items
    assert [obj.metadata.name for obj in stateful_sets] == [f"{CLUSTER}-restore"]
    assert watched.second.cluster()["status"]["clusterId"] not in watched.site.cluster_ids()
    assert watched.site.containers() == watched.containers
    assert not source["status"].get("problems")


def test_a_first_start_searches_the_bucket_and_starts_empty(site: Site) -> None:
    brokers = site.demo.kube.apps.read_namespaced_stateful_set(f"{CLUSTER}-broker", HOME)
    search_s = (brokers.metadata.creation_timestamp - _created_at(site.demo)).total_seconds()
    print(
        f"\na first start took {_seconds_until(site.demo, 'Ready'):.0f} s, of which {search_s:.0f} s passed before "
        "the brokers' StatefulSet was created"
    )
    assert _restore_of(site.demo)["phase"] == "Skipped"


def test_a_source_without_tails_needs_the_long_wait(idle: Watched) -> None:
    assert _restore_of(idle.site.demo)["phase"] == "Skipped"
    wait_for(lambda: "nothing for 900 s" in _restore_of(idle.second).get("message", ""), 60, "the long wait")


def test_the_same_manifests_stall_beside_a_busy_source(busy: Watched) -> None:
    _assert_stalls(busy, "has written to the bucket")
    stalled_at, kube = time.time(), busy.site.demo.kube
    wait_for(lambda: max(_commit_times(kube).values()) > stalled_at, 30, "another commit", interval_s=1.0)
    assert busy.site.demo.is_well()


def test_a_deleted_namespace_comes_back_with_whole_transactions(busy: Watched) -> None:
    site, kube = busy.site, busy.site.demo.kube
    source_id = site.demo.cluster()["status"]["clusterId"]
    # The load must be older than the permitted loss, and the deletion can fall anywhere between two tails.
    earliest_at = min(_commit_times(kube).values()) + 2 * MAX_LOSS_S
    time.sleep(max(0, earliest_at - time.time()) + random.uniform(0, TAIL_INTERVAL_S))
    deleted_at = time.time()
    installation.remove_namespace(kube, HOME)  # Without its finalizer, the Cluster gets no flush.
    installation.wait_for_deleted_volumes(kube, HOME)
    acknowledged = _commit_times(kube)
    assert max(acknowledged.values()) > deleted_at - 2, "the client was not working at the deletion"

    began = time.monotonic()
    site.apply()
    site.wait_until_ready()
    report = _restore_of(site.demo)
    print(f"\nready after {time.monotonic() - began:.0f} s: {report['message']}")
    _start_client(site)
    restored = Counter(
        json.loads(installation.in_client(kube, CLIENTS, *APPLICATION, "values", TOPIC))[TOPIC]
    )
    lost = [at for value, at in acknowledged.items() if value not in restored]
    loss_s = max(acknowledged.values()) - min(lost) if lost else 0.0
    print(f"lost {loss_s:.1f} s, {len(lost)} of {len(acknowledged)} transactions")
    assert report["sourceClusterId"] == source_id
    assert set(restored.values()) == {PARTITIONS}, "a transaction is split or repeated"
    assert loss_s <= MAX_LOSS_S
    # The second Cluster had found the source alive, so it has not taken over during the outage.
    assert site.cluster_ids() == {source_id, site.demo.cluster()["status"]["clusterId"]}


def test_the_same_manifests_stall_beside_a_suspended_source(site: Site) -> None:
    def is_suspended() -> bool:
        return condition(site.demo.cluster(), "Ready")["reason"] == "Suspended" and not site.demo.brokers()

    site.demo.patch({"suspended": True})
    wait_for(is_suspended, READY_S, "the suspension", interval_s=1.0)
    keys = site.object_keys()
    with _watched(site) as watched:
        _assert_stalls(watched, "is suspended")
    assert site.object_keys() == keys
    assert is_suspended()


def test_the_same_manifests_stall_beside_an_idle_source_of_the_previous_release(
    idle: Watched, previous_release: Release
) -> None:
    _assert_stalls(idle, "has written to the bucket", timeout_s=REFRESH_INTERVAL_MS / 1000 + 60)
    assert {pod.image for pod in idle.site.demo.brokers()} == {previous_release.image}
    assert not [key for key in idle.site.object_keys() if key.endswith((".tail", ".point", ".seg"))]
    assert idle.site.demo.is_well()
