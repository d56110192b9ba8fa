"""The clusters whose Kubernetes objects are recorded in golden files."""

from pathlib import Path
from typing import Any

import yaml
from tests.harness.open_cluster import opened
from tests.harness.operator.kubernetes.builders import SETTINGS

from strandline_operator.kubernetes.settings import OperatorSettings

ROOT = Path(__file__).resolve().parents[4]


def example(name: str) -> dict[str, Any]:
    spec: dict[str, Any] = yaml.safe_load((ROOT / "examples" / name).read_text(encoding="utf-8"))["spec"]
    return spec


CASES: dict[str, tuple[dict[str, Any], OperatorSettings]] = {
    "replicated": (example("cluster.yaml"), SETTINGS),
    "minimal": (opened({"replicas": 1}), SETTINGS),
    "everything": (
        {
            "replicas": 2,
            "flush": "Replicated",
            "rack": {"topologyKey": "topology.kubernetes.io/zone"},
            "storage": {"size": "100Gi", "className": "fast"},
            "listeners": [
                {"name": "PLAIN", "port": 9092},
                {"name": "SECURE", "port": 9093, "tls": {"secretName": "demo-tls"}},
                {
                    "name": "NODES",
                    "port": 9094,
                    "type": "NodePort",
                    "authentication": {"type": "scram-sha-512"},
                },
                {
                    "name": "PARTNERS",
                    "port": 9096,
                    "tls": {"secretName": "demo-tls"},
                    "authentication": {"type": "tls", "clientCa": {"secretName": "partners"}},
                },
                {
                    "name": "PODS",
                    "port": 9097,
                    "tls": {"secretName": "demo-tls"},
                    "authentication": {"type": "oauth"},
                },
                {
                    "name": "WORLD_1",
                    "port": 9095,
                    "type": "LoadBalancer",
                    "advertisedHost": "b%d.example.org",
                },
            ],
            "tiering": {
                "bucket": "records",
                "region": "eu-central-1",
                "endpointUrl": "https://s3.example.org",
                "credentialsSecret": {"name": "bucket"},
                "pathStyle": False,
                "caBundle": {"configMapName": "company-ca"},
            },
            "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/brokers"}},
            "kafkaAdmin": "None",
        },
        OperatorSettings(
            image="registry.example.org/strandline@sha256:0",
            image_pull_policy="Always",
            image_pull_secrets=("registry",),
            volume_permissions=True,
        ),
    ),
}
