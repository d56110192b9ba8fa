"""The examples for Kubernetes: what they declare is accepted, fits together, and can be built.

What no test here shows: that the S3 server's image can be pulled and runs.
"""

from pathlib import Path
from typing import Any

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, broker_config, cluster_of, named
from tests.real import fast_yaml

from strandline_cluster.settings import topic_config
from strandline_cluster.validation.manifests import load_path
from strandline_operator.clusters.access_problems import unstated_access
from strandline_operator.kubernetes.access import open_listener_names
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client_listeners import client_listeners
from strandline_operator.kubernetes.objects import children

EXAMPLES = Path(__file__).resolve().parents[3] / "manifests" / "examples"
WITHOUT_CLUSTER = ("kustomization.yaml", "restore-drill.yaml", "topic-copy.yaml")
PATHS = sorted(path for path in EXAMPLES.iterdir() if path.name not in WITHOUT_CLUSTER)


def documents(path: Path) -> list[dict[str, Any]]:
    return [obj for obj in fast_yaml.load_all(path.read_text(encoding="utf-8")) if obj is not None]


@pytest.mark.parametrize("path", PATHS, ids=lambda path: path.stem)
def test_an_example_is_accepted_and_fits_together(path: Path) -> None:
    found = load_path(path)
    assert [str(problem) for problem in found.problems] == []
    clusters = {d.object["metadata"]["name"]: d.object for d in found.documents if d.key[0] == "Cluster"}
    topics = [d.object for d in found.documents if d.key[0] == "Topic"]
    assert len(clusters) == 1
    assert topics or any(document.key[0] in ("Mirror", "User") for document in found.documents)
    for user in (d.object for d in found.documents if d.key[0] == "User"):
        method = user["spec"].get("authentication", {"type": "oauth"})  # A ServiceAccount uses its token.
        listeners = client_listeners(cluster_of(clusters[user["spec"]["clusterRef"]["name"]]["spec"]))
        assert method["type"] in {listener.authentication for listener in listeners}
    for topic in topics:
        cluster = clusters[topic["spec"]["clusterRef"]["name"]]
        assert topic["spec"].get("replicas", 1) <= cluster["spec"]["replicas"]
        tiering = bool(cluster["spec"].get("tiering"))
        topic_config.validate(
            {**cluster["spec"].get("config", {}), **topic["spec"].get("config", {})}, tiering=tiering
        )
    for name, cluster in clusters.items():
        blueprint = Blueprint(
            cluster_of(cluster["spec"], name), "shop", SETTINGS, cluster["spec"]["replicas"]
        )
        assert named(children(blueprint), "StatefulSet", f"{name}-broker")
        assert not list(unstated_access(blueprint, serving=False))
        assert not open_listener_names(blueprint.cluster)


def test_no_two_examples_meet_in_one_namespace() -> None:
    declared = [document.key for path in PATHS for document in load_path(path).documents]
    assert len(declared) == len(set(declared))


def test_the_bucket_of_the_example_is_the_one_that_its_server_has() -> None:
    folder = EXAMPLES / "minio"
    server = {obj["kind"]: obj for obj in documents(folder / "s3-server.yaml")}
    (cluster,) = (obj for obj in documents(folder / "cluster.yaml") if obj["kind"] == "Cluster")
    tiering = cluster["spec"]["tiering"]
    service = server["Service"]
    port = service["spec"]["ports"][0]["port"]
    assert tiering["endpointUrl"] == f"http://{service['metadata']['name']}:{port}"
    # No password stands in a file that people apply as it is: the Secret is made by the command that comes with it.
    assert "Secret" not in server
    (maker,) = server["Job"]["spec"]["template"]["spec"]["containers"]
    secret = tiering["credentialsSecret"]["name"]
    assert maker["envFrom"] == [{"secretRef": {"name": secret}}]
    readme = (folder / "kustomization.yaml").read_text(encoding="utf-8")
    assert f"kubectl create secret generic {secret} " in readme
    assert "AWS_ACCESS_KEY_ID=" in readme
    assert "AWS_SECRET_ACCESS_KEY=" in readme
    assert f"mb --ignore-existing s3/{tiering['bucket']}" in maker["command"][-1]
    assert tiering["endpointUrl"] in maker["command"][-1]
    blueprint = Blueprint(cluster_of(cluster["spec"], "tiered"), "shop", SETTINGS, 3)
    settings = broker_config(children(blueprint))["data"]["broker.yaml"]
    assert f'tiering_bucket: "s3://{tiering["bucket"]}"' in settings
    assert f'tiering_endpoint_url: "{tiering["endpointUrl"]}"' in settings
    labels = server["StatefulSet"]["spec"]["template"]["metadata"]["labels"]
    assert service["spec"]["selector"].items() <= labels.items()


def test_the_image_of_the_server_is_named_in_one_place() -> None:
    folder = EXAMPLES / "minio"
    (kustomization,) = documents(folder / "kustomization.yaml")
    (image,) = kustomization["images"]
    assert image["newTag"] or image["digest"]
    used = {
        container["image"]
        for obj in documents(folder / "s3-server.yaml")
        for container in obj.get("spec", {}).get("template", {}).get("spec", {}).get("containers", ())
    }
    assert used == {image["name"]}
    assert set(kustomization["resources"]) == {"s3-server.yaml", "cluster.yaml"}


def test_both_autoscalers_keep_the_replication_factor_and_take_slow_steps() -> None:
    folder = EXAMPLES / "autoscaling"
    cluster, topic = documents(folder / "cluster.yaml")
    hpa, keda = (documents(folder / name)[0]["spec"] for name in ("hpa.yaml", "keda.yaml"))
    target = {"apiVersion": cluster["apiVersion"], "kind": "Cluster", "name": cluster["metadata"]["name"]}
    assert hpa["scaleTargetRef"] == keda["scaleTargetRef"] == target
    assert "replicas" not in cluster["spec"]
    assert hpa["minReplicas"] == keda["minReplicaCount"] == topic["spec"]["replicas"]
    assert hpa["behavior"] == keda["advanced"]["horizontalPodAutoscalerConfig"]["behavior"]
    assert hpa["behavior"]["scaleUp"]["policies"] == [{"type": "Pods", "value": 1, "periodSeconds": 600}]
    assert [metric["pods"]["target"]["type"] for metric in hpa["metrics"]] == ["AverageValue"]
