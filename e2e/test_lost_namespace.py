"""production.yaml's namespace and volumes are deleted under load, and the same manifests restore all but 15 seconds.

The Cluster keeps the manifest's intervals. The applications run in the tenant's namespace, so they outlive the brokers.
Nothing is stopped or prepared for the deletion, and the finalizers stay. Kubernetes deletes the objects one by one, and
a broker may acknowledge records until it exits. A client's loss therefore ends at that client's last acknowledgement.

The tests judge one shared disaster.
"""

import base64
import json
import random
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from e2e import installation
from e2e.bucketed import Bucket, Tier
from e2e.demo import Demo
from e2e.kube import Kube, is_ready, wait_for
from e2e.live.applications import LIBRARIES, ROLES, TOPIC, TRANSACTIONAL_TOPIC, Applications, Value, Workload
from e2e.live.timeline import time_of_day
from e2e.measured import Measured
from e2e.production import (
    APPLICATION,
    CLUSTER,
    HOME,
    TENANT,
    WORKING_S,
    apply_manifests,
    follow_guide,
    start_application,
)

pytestmark = pytest.mark.e2e

MAX_LOSS_S = 15.0
TAIL_INTERVAL_S = 10
# The least age of the last point at the deletion. The status announces a tail once a minute.
POINT_AGE_S = 80
# The default settings of the topics roll no segment between two points.
WORKLOAD = Workload(roles=(*ROLES, "commits"), topic_config={})


@dataclass(frozen=True, slots=True)
class History:
    """The Unix times at which one client's records or commits were acknowledged."""

    acknowledged: list[float]
    lost: list[float]

    @property
    def loss_s(self) -> float:
        """The time from the first lost acknowledgement to the last acknowledgement."""
        return max(self.acknowledged) - min(self.lost) if self.lost else 0.0


@dataclass(frozen=True, slots=True)
class Disaster:
    """What was observed before the deletion and after the restore."""

    promise: dict[str, Any]  # status.restorePoint just before the deletion
    report: dict[str, Any]  # status.restore
    histories: dict[str, History]  # by client
    restored: dict[str, list[str]]  # the committed values by topic
    uploaded_count: int  # the records of TOPIC in the lost cluster's segments


@pytest.fixture(scope="module")
def cluster(operator: Kube) -> Iterator[Demo]:
    yield Demo(operator, HOME, CLUSTER)
    if not operator.environment.keep:
        for namespace in (TENANT, HOME):
            installation.remove_namespace(operator, namespace)


@pytest.fixture(scope="module")
def disaster(
    cluster: Demo, bucket: Bucket, measured: Measured, tmp_path_factory: pytest.TempPathFactory
) -> Disaster:
    kube, folder = cluster.kube, tmp_path_factory.mktemp("manifests")
    follow_guide(kube, bucket, folder, keep_placement=kube.environment.is_lab)
    spec = cluster.cluster()["spec"]
    applications = Applications(kube, WORKLOAD)
    applications.start(folder, node="", racks=dict.fromkeys(LIBRARIES, ""))

    # The flush takes a point with records of every client. The regular point would take five minutes.
    cluster.flush()
    # The deletion can fall anywhere between two tails.
    time.sleep(POINT_AGE_S + random.uniform(0, TAIL_INTERVAL_S))
    promise, deleted_at = cluster.cluster()["status"]["restorePoint"], time.time()
    assert (promise["intervalSeconds"], promise["tailIntervalSeconds"]) == (300, TAIL_INTERVAL_S)
    print(f"{time_of_day(deleted_at)} deleting the namespace\n{yaml.safe_dump({'restorePoint': promise})}")
    installation.remove_namespace(kube, HOME, by_force=False)
    installation.wait_for_deleted_volumes(kube, HOME)
    applications.stop()
    uploaded_count = _count_uploaded(Tier(kube.environment, bucket, spec["tiering"]["prefix"]))

    began = time.monotonic()
    apply_manifests(kube, bucket, folder)
    measured.note("namespace-restored", time.monotonic() - began)
    report = cluster.cluster()["status"]["restore"]
    print(yaml.safe_dump({"restore": report}))
    _start_reader(kube, tmp_path_factory.mktemp("reader"))
    restored = _run_application(kube, "values", TOPIC, TRANSACTIONAL_TOPIC)
    histories = _compare(kube, applications, restored)
    for client, history in histories.items():
        print(
            f"{client:24} lost {history.loss_s:4.1f} s, {len(history.lost)} of {len(history.acknowledged)}; "
            f"last acknowledgement at {time_of_day(max(history.acknowledged))}"
        )
        assert max(history.acknowledged) > deleted_at - 2, f"{client} was not working at the deletion"
    return Disaster(promise, report, histories, restored, uploaded_count)


def _count_uploaded(tier: Tier) -> int:
    (source,) = tier("ls")["clusters"]
    (topic,) = (topic for topic in source["topics"] if topic["topic"] == TOPIC)
    return sum(partition["endOffset"] for partition in topic["partitions"])


def _start_reader(kube: Kube, folder: Path) -> None:
    """Start a pod once the tenant's objects belong to the new Cluster, which has another certificate authority."""
    authority = kube.core.read_namespaced_config_map(f"{CLUSTER}-ca", HOME).data["ca.crt"]

    def has_reconnected() -> bool:
        if not all(map(is_ready, (*kube.customs(TENANT, "users"), *kube.customs(TENANT, "topics")))):
            return False
        secret = kube.core.read_namespaced_secret("checkout", TENANT)
        return bool(base64.b64decode(secret.data["ca.crt"]).decode() == authority)

    wait_for(has_reconnected, WORKING_S, "the tenant's User, Secret and Topics", interval_s=1.0)
    start_application(kube, folder)


def _run_application(kube: Kube, *arguments: str) -> Any:
    return json.loads(installation.in_client(kube, TENANT, *APPLICATION, *arguments))


def _compare(kube: Kube, applications: Applications, restored: dict[str, list[str]]) -> dict[str, History]:
    """Return the history of each client that writes records or commits offsets."""
    histories = {}
    for library in LIBRARIES:
        for role, topic in (("producer", TOPIC), ("transactions", TRANSACTIONAL_TOPIC)):
            times = applications.clients[f"{library}-{role}"].times_by_value
            lost = [times[value] for value in times.keys() - restored[topic]]
            histories[f"{library}-{role}"] = History(list(times.values()), lost)
        offsets = _run_application(kube, "offsets", f"{TRANSACTIONAL_TOPIC}.{library}", TRANSACTIONAL_TOPIC)
        times = applications.clients[f"{library}-commits"].times_by_value
        lost = [at for value, at in times.items() if Value.parse(value).number > sum(offsets)]
        histories[f"{library}-commits"] = History(list(times.values()), lost)
    return histories


def _unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def test_no_client_loses_more_than_15_seconds(disaster: Disaster, measured: Measured) -> None:
    loss_s = max(history.loss_s for history in disaster.histories.values())
    times = f"the status promised {disaster.promise['time']}, and the report has {disaster.report['point']['time']}"
    measured.note("namespace-lost", loss_s, times)
    assert loss_s <= MAX_LOSS_S


def test_tails_supplied_the_records(disaster: Disaster) -> None:
    times = sorted(at for name in LIBRARIES for at in disaster.histories[f"{name}-producer"].acknowledged)
    assert 0 < disaster.uploaded_count < len(times)
    loss_without_tails_s = times[-1] - times[disaster.uploaded_count]
    from_tails_count = len(disaster.restored[TOPIC]) - disaster.uploaded_count
    print(f"{from_tails_count} records are in no segment; segments alone lack {loss_without_tails_s:.1f} s")
    assert loss_without_tails_s > POINT_AGE_S - MAX_LOSS_S, "the deletion has caused a point or an upload"
    assert from_tails_count > 0
    point = disaster.report["point"]
    assert _unix_time(point["time"]) - _unix_time(point["baseTime"]) > POINT_AGE_S - MAX_LOSS_S


def test_transactions_are_whole(disaster: Disaster) -> None:
    values = disaster.restored[TRANSACTIONAL_TOPIC]
    assert len(set(values)) == len(values)
    sizes = Counter((value.library, value.number) for value in map(Value.parse, values))
    assert set(sizes.values()) == {WORKLOAD.round_size}
    assert disaster.report["point"]["uncoveredCount"] == 0


def test_the_status_and_the_report_give_true_times(disaster: Disaster) -> None:
    reported_at = _unix_time(disaster.report["point"]["time"])
    assert _unix_time(disaster.promise["time"]) <= reported_at
    for client, history in disaster.histories.items():
        assert all(at >= reported_at for at in history.lost), f"{client} has lost something older"
        # The report rounds its time down to a second.
        assert max(history.acknowledged) - reported_at <= MAX_LOSS_S + 1, (
            f"the time is too early for {client}"
        )


@pytest.mark.usefixtures("disaster")
def test_the_restored_cluster_accepts_writes(cluster: Demo) -> None:
    assert _run_application(cluster.kube, "write") == []
