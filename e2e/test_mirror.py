"""A Mirror keeps a standby Cluster up to date. The source is lost, and a forced promotion reports what it gave up."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from typing import Any

import pytest
import yaml

from e2e.demo import READY_S
from e2e.environment import INSIDE_LISTENER, NO_ACLS, ROOT
from e2e.installation import remove_namespace
from e2e.kube import Kube, condition, is_ready, wait_for

pytestmark = pytest.mark.e2e

NAMESPACE, TOPIC, PARTITIONS = "strandline-mirror", "shop.orders", 2
# The names in manifests/examples/mirror.yaml.
MIRROR, SOURCE_SECRET, TARGET = "shop", "old-kafka", "standby"
SOURCE = "primary"


def _object(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


class Regions:
    """Two Clusters of one broker each. The Mirror authenticates to both, and the target enforces its User's ACLs."""

    def __init__(self, kube: Kube) -> None:
        self.kube = kube

    def kubectl(self, *arguments: str) -> str:
        return self.kube.kubectl("--namespace", NAMESPACE, *arguments)

    def apply(self, *objects: dict[str, Any]) -> None:
        self.kube.with_objects(objects, "apply", "--namespace", NAMESPACE)

    def in_broker(self, cluster: str, script: str) -> str:
        return self.kubectl("exec", f"{cluster}-broker-0", "--container=broker", "--", "sh", "-ec", script)

    def is_reachable(self, cluster: str) -> bool:
        """Return whether the bootstrap Service leads to a broker, which follows the pod's next readiness probe."""
        return self.in_broker(cluster, "strandline topics >/dev/null 2>&1 && echo yes || true") == "yes\n"

    def produce(self, cluster: str, first: int, last: int) -> None:
        lines = f"seq {first} {last} | strandline produce {TOPIC} --partition"
        self.in_broker(cluster, "; ".join(f"{lines} {index}" for index in range(PARTITIONS)))

    def records(self, cluster: str) -> list[dict[str, Any]]:
        found = map(json.loads, self.in_broker(cluster, f"strandline consume {TOPIC} --json").splitlines())
        return sorted(found, key=lambda record: (record["partition"], record["offset"]))

    def strandline(self, *arguments: str) -> str:
        """Run `strandline mirror` on this machine, as an administrator does."""
        command = [
            sys.executable,
            "-m",
            "strandline_cli",
            "mirror",
            *arguments,
            "--name",
            MIRROR,
            "-n",
            NAMESPACE,
        ]
        environment = os.environ | {"KUBECONFIG": str(self.kube.environment.kubeconfig)}
        done = subprocess.run(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=READY_S,
            check=False,
        )
        print(f"\n$ strandline mirror {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        assert done.returncode == 0
        return done.stdout

    def mirror(self) -> dict[str, Any]:
        return self.kube.custom(NAMESPACE, "mirrors", MIRROR) or {}

    def wait_for_condition(self, kind: str) -> None:
        try:
            wait_for(lambda: condition(self.mirror(), kind).get("status") == "True", READY_S / 2, kind)
        finally:
            print(self.kubectl("get", "mirrors.strandline.io", "--output=wide"))

    def partitions(self) -> list[dict[str, Any]]:
        topics = self.mirror().get("status", {}).get("copier", {}).get("topics") or [{"partitions": []}]
        rows: list[dict[str, Any]] = topics[0]["partitions"]
        return rows

    def wait_for_offsets(self, copied: int, lag: int) -> None:
        def offsets() -> list[tuple[Any, Any]]:
            return [(row.get("copiedOffset"), row.get("lag")) for row in self.partitions()]

        wait_for(
            lambda: offsets() == [(copied, lag)] * PARTITIONS, READY_S / 2, f"offset {copied} and lag {lag}"
        )


@pytest.fixture
def regions(operator: Kube) -> Iterator[Regions]:
    regions = Regions(operator)
    operator.kubectl("create", "namespace", NAMESPACE)
    # As after `helm upgrade`, the CRD is missing at first. Clusters must not depend on it.
    definition = f"--filename={ROOT / 'crds' / 'mirrors.yaml'}"
    operator.kubectl("delete", "--ignore-not-found", definition)
    listeners = [
        INSIDE_LISTENER,
        {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}},
    ]
    small = {"replicas": 1, "listeners": listeners}
    reference = {"name": SOURCE}
    regions.apply(
        _object("Cluster", SOURCE, **small, authorization=NO_ACLS),
        _object("Cluster", TARGET, **small, authorization={"type": "simple", "superUsers": ["ANONYMOUS"]}),
        _object("Topic", "orders", clusterRef=reference, partitions=PARTITIONS, replicas=1, topicName=TOPIC),
        _object("User", SOURCE_SECRET, clusterRef=reference, authentication={"type": "scram-sha-512"}),
    )
    for plural, name in (("clusters", SOURCE), ("clusters", TARGET), ("topics", "orders")):
        wait_for(lambda: is_ready(operator.custom(NAMESPACE, plural, name)), READY_S, name)  # noqa: B023
    for cluster in (SOURCE, TARGET):
        wait_for(partial(regions.is_reachable, cluster), READY_S, f"the bootstrap Service of {cluster}")
    operator.kubectl("apply", "--server-side", definition)
    operator.kubectl("wait", "--for=condition=Established", definition)
    yield regions
    if not operator.environment.keep:
        remove_namespace(operator, NAMESPACE)


def test_a_forced_promotion_reports_the_last_known_lag(regions: Regions) -> None:
    regions.produce(SOURCE, 1, 100)
    _, mirror, user = yaml.safe_load_all((ROOT / "manifests/examples/mirror.yaml").read_text())
    regions.apply(mirror, user)
    regions.wait_for_condition("Ready")
    regions.wait_for_offsets(100, 0)
    copied = regions.records(SOURCE)
    assert regions.records(TARGET) == copied
    with pytest.raises(AssertionError, match=r"(?i)policy|promot"):
        regions.produce(TARGET, 0, 0)

    # Without Write, the copier falls behind and still sees the source's end.
    topic_rule, *others = user["spec"]["authorization"]["acls"]
    without_write = topic_rule | {
        "operations": [name for name in topic_rule["operations"] if name != "Write"]
    }
    _set_acls(regions, [without_write, *others])
    regions.produce(SOURCE, 101, 130)
    regions.wait_for_offsets(100, 30)
    regions.wait_for_condition("AccessDenied")

    # The source disappears with its Secret, and the copier's pod is replaced, so only the target knows the lag.
    regions.kubectl("delete", f"cluster.strandline.io/{SOURCE}", f"user.strandline.io/{SOURCE_SECRET}")
    regions.kubectl("wait", "--for=delete", f"pod/{SOURCE}-broker-0", "--timeout=110s")
    lost_at = datetime.now().astimezone()
    regions.kubectl("delete", "pod", f"--selector=strandline.io/mirror={MIRROR}")
    _set_acls(regions, [topic_rule, *others])
    regions.wait_for_condition("SourceUnavailable")
    assert not is_ready(regions.mirror())
    regions.strandline("status")

    output = regions.strandline("promote", "shop.", "--force", "--wait")
    for row in regions.partitions():
        assert (row["copiedOffset"], row["lag"]) == (100, 30)
        assert datetime.fromisoformat(row["observedAt"]) <= lost_at
        lag = f"the lag was 30 (offsets 100 to 129) at {row['observedAt']}"
        assert f"{TOPIC}-{row['partition']}: {lag}; later records are unknown" in output
    regions.wait_for_condition("Ready")
    status = regions.mirror()
    assert (status["status"]["phase"], condition(status, "Ready")["reason"]) == (
        "Promoted",
        "ForcedPromotion",
    )

    regions.kubectl("delete", "mirror.strandline.io", MIRROR)
    kinds = "pods,deployments,serviceaccounts,roles,rolebindings,networkpolicies"
    selector = f"--selector=strandline.io/mirror={MIRROR}"
    wait_for(
        lambda: not regions.kubectl("get", kinds, selector, "--output=name"),
        READY_S,
        "the pod's removal",
        1.0,
    )
    regions.produce(TARGET, 131, 131)
    records = regions.records(TARGET)
    assert [record for record in records if record["offset"] < 100] == copied
    assert [record["offset"] for record in records if record["offset"] >= 100] == [100] * PARTITIONS
    print(
        regions.in_broker(TARGET, f"strandline topics copy {TOPIC} shop.before --until {lost_at.isoformat()}")
    )
    assert len(regions.in_broker(TARGET, "strandline consume shop.before").splitlines()) == len(copied)


def _set_acls(regions: Regions, acls: list[dict[str, Any]]) -> None:
    regions.kube.patch(NAMESPACE, "users", "copier", {"spec": {"authorization": {"acls": acls}}})
    wait_for(lambda: is_ready(regions.kube.custom(NAMESPACE, "users", "copier")), READY_S, "the ACLs")
