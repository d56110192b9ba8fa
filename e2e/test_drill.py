"""The CronJob of restore-drill.yaml passes twice under the restricted pod standard, and leaves nothing in the bucket."""

import time

import pytest
import yaml

from e2e import installation
from e2e.bucketed import PARTITIONS, cluster, list_keys, produce, secret, topic
from e2e.demo import READY_S, Demo
from e2e.environment import ROOT
from e2e.kube import is_ready, wait_for
from strandline_cluster.validation.quantity import format_time

pytestmark = pytest.mark.e2e

SHOP, DRILLS, NAME = "strandline-drill-source", "strandline-drills", "demo"
RECORDS_PER_PARTITION = 1000


@pytest.fixture(autouse=True)
def remove_namespaces(operator):
    yield
    for namespace in () if operator.environment.keep else (SHOP, DRILLS):
        installation.remove_namespace(operator, namespace)


def start_source(kube, bucket, prefix):
    """Start a Cluster, and return its id once a restore point has all its records."""
    objects = [cluster(kube.environment, NAME, bucket, prefix), secret(bucket), topic(NAME)]
    objects[0]["spec"] |= {
        "config": {"offsets.topic.num.partitions": 3},
        "brokerConfig": {"tiering_restore_point_interval_ms": 20_000},
    }
    kube.kubectl("create", "namespace", SHOP)
    kube.with_objects(objects, "apply", "--namespace", SHOP)
    demo = Demo(kube, SHOP, NAME)
    wait_for(
        lambda: all(map(is_ready, (demo.cluster(), *kube.customs(SHOP, "topics")))), READY_S, "the Cluster"
    )
    produce(demo, dict.fromkeys(range(PARTITIONS), range(RECORDS_PER_PARTITION)))
    written_at = format_time(time.time_ns() // 10**6)

    def has_point():
        point = demo.cluster()["status"].get("restorePoint", {})
        return point.get("time", "") > written_at and not point.get("uncovered")

    wait_for(has_point, READY_S, "a point")
    return demo.cluster()["status"]["clusterId"]


def apply_cron_job(kube, bucket, root):
    cron_job = yaml.safe_load((ROOT / "manifests/examples/restore-drill.yaml").read_text())
    cron_job["spec"]["suspend"] = True
    (container,) = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    url = f"s3://{bucket['bucket']}/{root}"
    settings = {"BUCKET": f"{url}/source", "REGION": "us-east-1", "ENDPOINT_URL": bucket["endpoint"]}
    container |= {
        "image": kube.environment.image,
        "args": [f"--scratch={url}/scratch"],
        "env": [{"name": f"STRANDLINE_TIERING_{name}", "value": value} for name, value in settings.items()],
        "envFrom": [{"secretRef": {"name": "bucket"}}],
    }
    # The nodes of a test cluster are small.
    container["resources"]["requests"] = {"cpu": "10m", "memory": "128Mi", "ephemeral-storage": "0"}
    kube.kubectl("create", "namespace", DRILLS)
    kube.kubectl("label", "namespace", DRILLS, "pod-security.kubernetes.io/enforce=restricted")
    kube.with_objects([secret(bucket), cron_job], "apply", "--namespace", DRILLS)


def run_job(kube, name):
    """Run the CronJob once, and return the log of its pod, which must succeed at the first attempt."""
    kube.kubectl("create", "job", name, "--from=cronjob/strandline-drill", "--namespace", DRILLS)

    def final_status():
        status = yaml.safe_load(kube.kubectl("get", "job", name, "--output=yaml", "--namespace", DRILLS))[
            "status"
        ]
        return status if status.get("succeeded") or status.get("failed") else None

    status = wait_for(final_status, READY_S, f"the Job {name}")
    log = kube.kubectl("logs", f"job/{name}", "--namespace", DRILLS)
    print(log)
    assert not status.get("failed"), log
    return log


def test_the_cron_job_passes_twice_and_leaves_nothing(operator, bucket):
    root = f"e2e-drill-{time.time_ns()}"
    cluster_id = start_source(operator, bucket, f"{root}/source")
    apply_cron_job(operator, bucket, root)
    own_prefixes = (f"{root}/source/{cluster_id}/", f"{root}/source/.probe/")
    for name in ("first", "second"):
        log = run_job(operator, name)
        assert f"checked: {PARTITIONS * RECORDS_PER_PARTITION} records" in log.replace(",", "")
        assert f"passed: cluster {cluster_id}" in log
        keys = list_keys(bucket, f"{root}/")
        assert [key for key in keys if not key.startswith(own_prefixes)] == []
    assert is_ready(operator.custom(SHOP, "clusters", NAME))
