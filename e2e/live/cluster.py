"""Sets up production.yaml on the lab with its surroundings, and reports how an operation or a fault affects them.

The Cluster has one broker on each of three nodes and zones. The applications run on a spare node in the first zone.
DNS caches names for 30 s. When a broker's pod is deleted, its name is cached afresh, so that the old address is served
for as long as possible.
"""

import contextlib
import shutil
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from e2e import installation
from e2e.demo import READY_S, Demo
from e2e.environment import Hooks
from e2e.kube import Kube, condition, wait_for
from e2e.live.applications import TOPIC, Applications, Pause, Workload
from e2e.live.bucket_keys import BucketKeys
from e2e.live.old_logs import write_old_logs
from e2e.live.timeline import Timeline, time_of_day, watching
from e2e.names import SYSTEM
from e2e.production import (
    CLUSTER,
    HOME,
    MANIFEST,
    SPARE_NODE,
    TENANT,
    WORKING_S,
    ZONE,
    follow_guide,
    spare_node,
)
from e2e.prometheus import Prometheus, monitoring
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import ClusterState

DNS_TTL_S = 30
POINT_INTERVAL_S = 20
# The consumers name the rack of this broker, so they read all partitions from it. With `rack_subnets`, only Java names it.
NEAREST_BROKER = 2
_FIRST_ZONE_NODES = ("node-1", SPARE_NODE)
# A pause of this length is an outage, although the clients' retries hide it.
STALL_S = 5.0
# Longer than a Lease, and than the failed probes that cause a demotion.
_AFTERMATH_S = 12.0


@dataclass(slots=True)
class Report:
    """The effects of one operation or fault. Only `name` and `began` are set before it has ended."""

    name: str
    began: float
    duration_s: float = 0.0
    pauses: dict[str, Pause] = field(default_factory=dict)  # the longest of each client
    errors: list[str] = field(default_factory=list)
    demotions: list[str] = field(default_factory=list)
    pending_alerts: set[str] = field(default_factory=set)
    firing_alerts: set[str] = field(default_factory=set)

    def __str__(self) -> str:
        lines = [
            f"{self.name}: {self.duration_s:.0f} s, {len(self.errors)} errors, {len(self.demotions)} demotions"
        ]
        for client, pause in self.pauses.items():
            lines.append(
                f"longest pause of {client:24}{pause.duration_s:5.1f} s from {time_of_day(pause.began)}"
            )
        lines.append(f"alerts: firing {sorted(self.firing_alerts)}, pending {sorted(self.pending_alerts)}")
        return "\n  ".join([*lines, *dict.fromkeys(self.errors)])

    def assert_unnoticed(self) -> None:
        """Check that neither an application nor an administrator had a reason to worry."""
        stalled = [f"{name} stalled" for name, pause in self.pauses.items() if pause.duration_s >= STALL_S]
        findings = [*dict.fromkeys(self.errors), *self.demotions, *self.firing_alerts, *stalled]
        assert not findings, f"{self.name}: {findings}"


@dataclass(frozen=True, slots=True)
class LiveCluster:
    """The running Cluster and its surroundings."""

    kube: Kube
    hooks: Hooks
    cluster: Demo
    applications: Applications
    prometheus: Prometheus
    timeline: Timeline
    bucket_keys: BucketKeys

    @contextlib.contextmanager
    def observing(self, name: str) -> Iterator[Report]:
        """Complete and print a report after the block, even if the block fails."""
        report = Report(name, time.time())
        self.timeline.note(f"=== {name}")
        try:
            yield report
            self.applications.wait_for_progress(time.time())
        finally:
            self._complete(report)
            print(report, flush=True)

    def _complete(self, report: Report) -> None:
        began, ended = report.began, time.time()
        self.applications.refresh()
        report.duration_s = ended - began
        for name, client in self.applications.clients.items():
            report.pauses[name] = client.longest_pause(began, ended)
        report.errors = [error.text for error in self.applications.errors if error.at >= began]
        report.demotions = [entry.text for entry in self.timeline.find(began, "condition BrokerDemoted=True")]
        namespaces, window_s = f"{HOME}|{TENANT}", time.time() - began
        report.pending_alerts = self.prometheus.alerts("pending", namespaces, window_s)
        report.firing_alerts = self.prometheus.alerts("firing", namespaces, window_s)

    def wait_until_stable(self) -> None:
        """Wait until the Cluster has no warning, and every partition has its preferred leader."""
        wait_until_stable(self.cluster)

    def wait_for_aftermath(self) -> None:
        """Wait for the late effects of an operation: the return of the leaderships, and the next restore point."""
        ended = time.time()
        self.wait_until_stable()
        time.sleep(_AFTERMATH_S)
        self.wait_for_point(ended)

    def wait_for_point(self, since: float) -> None:
        """Wait for a new restore point that covers every partition."""

        def has_point() -> bool:
            # The time in the Cluster's status can be that of a tail.
            state = self.kube.custom(HOME, "clusterstates", CLUSTER)
            point = points_of(ClusterState.from_object(state) if state else None)
            is_shown = "time" in self.cluster.cluster()["status"].get("restorePoint", {})
            return is_shown and point.taken_at_ms > since * 1000 and not point.uncovered_count

        wait_for(has_point, 6 * POINT_INTERVAL_S, "a complete restore point", interval_s=1.0)

    def wait_for_follower_reads(self, *, is_rack_inferred: bool = False) -> None:
        """Wait until the consumers read from the broker in their rack, so that its loss affects them."""
        rates = f'rate(strandline_topic_sent_bytes_total{{topic="{TOPIC}"}}[6s]) > 0'

        def serving_pods() -> set[str]:
            return {series["metric"]["pod"] for series in self.prometheus.query(rates)}

        nearest_pods = {self.cluster.broker(NEAREST_BROKER).name}
        if is_rack_inferred:
            nearest_pods |= {pod.name for pod in self.cluster.brokers() if pod.node in _FIRST_ZONE_NODES}
        wait_for(lambda: serving_pods() == nearest_pods, WORKING_S, "reads within the rack", interval_s=1.0)

    def wait_for_merge(self) -> None:
        """Wait until any broker has merged objects since the Cluster's start."""
        merges = "sum(max_over_time(strandline_tier_merges_total[1d]))"
        wait_for(lambda: self.prometheus.value(merges), READY_S, "a merge", interval_s=2.0)

    def partitions(self) -> list[dict[str, Any]]:
        """Return the stored state of every partition, including those of internal topics."""
        return _partitions(self.kube)


def _partitions(kube: Kube) -> list[dict[str, Any]]:
    return [state for slice_ in kube.customs(HOME, "partitionsets") for state in slice_["spec"]["partitions"]]


def wait_until_stable(cluster: Demo) -> None:
    """Wait until a Cluster has no warning, and every partition has its preferred leader."""

    def is_stable() -> bool:
        is_preferred = all(state["leader"] == state["replicas"][0] for state in _partitions(cluster.kube))
        has_warning = condition(cluster.cluster(), "Ready")["reason"] != "Ready"
        return is_preferred and not has_warning and cluster.is_well()

    wait_for(is_stable, READY_S, "a stable Cluster with its preferred leaders", interval_s=1.0)


@contextlib.contextmanager
def own_installation(kube: Kube) -> Iterator[None]:
    """Remove every operator and Cluster before and after the block. Skips the test outside the lab."""
    if not kube.environment.is_lab or not shutil.which("prometheus"):
        pytest.skip("this needs prometheus and the lab: `make e2e-lab`")
    installation.reset(kube)
    try:
        yield
    finally:
        if not kube.environment.keep:
            installation.clean_up(kube, SYSTEM, TENANT, HOME)


@contextlib.contextmanager
def running(
    kube: Kube,
    bucket: dict[str, str],
    folder: Path,
    broker_config: Mapping[str, object] = {},
    *,
    is_old: bool = False,
    manifest: Path = MANIFEST,
) -> Iterator[LiveCluster]:
    """Run the Cluster under an installed operator. After the block, check that no acknowledged record is lost."""
    hooks = kube.environment.hooks
    assert hooks is not None
    cluster, applications, timeline = Demo(kube, HOME, CLUSTER), Applications(kube, Workload()), Timeline()
    settings = {"tiering_restore_point_interval_ms": POINT_INTERVAL_S * 1000, **broker_config}
    with contextlib.ExitStack() as stack:
        keys = BucketKeys(hooks)
        follow_guide(
            kube, bucket | keys.add(), folder, keep_placement=True, broker_config=settings, manifest=manifest
        )
        if is_old:
            write_old_logs(cluster)
        stack.enter_context(spare_node(kube, hooks))
        stack.enter_context(_stale_names(kube, hooks, timeline))
        stack.enter_context(timeline.recording(kube, HOME))
        prometheus = stack.enter_context(monitoring(kube, (SYSTEM, HOME), folder))
        rack = kube.core.read_node(cluster.broker(NEAREST_BROKER).node).metadata.labels[ZONE]
        racks = {"java": rack, "librdkafka": "" if "rack_subnets" in settings else rack}
        applications.start(folder, node=SPARE_NODE, racks=racks)
        live = LiveCluster(kube, hooks, cluster, applications, prometheus, timeline, keys)
        live.wait_until_stable()
        wait_for(
            lambda: prometheus.value("sum(up)") == 5, READY_S, "metrics of the brokers and the operators"
        )
        print("brokers:", *(series["metric"]["form"] for series in prometheus.query("strandline_build_info")))
        yield live
        applications.assert_stored()


@contextlib.contextmanager
def _stale_names(kube: Kube, hooks: Hooks, timeline: Timeline) -> Iterator[None]:
    """Enable the DNS cache, and cache the name of each broker that begins to stop."""
    cached_uids: set[str] = set()

    def cache_name(pod: dict[str, Any]) -> None:
        metadata = pod["metadata"]
        if "deletionTimestamp" in metadata and metadata["uid"] not in cached_uids:
            cached_uids.add(metadata["uid"])
            address = hooks("dns-cache", f"{metadata['name']}.{CLUSTER}-brokers.{HOME}.svc.cluster.local")
            old_address = pod["status"].get("podIP")
            timeline.note(
                f"{metadata['name']} at {old_address} stops, and DNS caches {address or 'no address'}"
            )

    hooks("dns-ttl", str(DNS_TTL_S))
    try:
        with watching(cache_name, kube.core.list_namespaced_pod, HOME):
            yield
    finally:
        hooks("dns-ttl")
