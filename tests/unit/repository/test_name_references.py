"""The kustomize component agrees with the CRDs."""

from pathlib import Path

import yaml

from strandline_cluster.validation.schema import USER_KINDS, definitions

FILE = Path(__file__).resolve().parents[3] / "manifests/gitops/name-references/references.yaml"
REFERENCES = {one["kind"]: one["fieldSpecs"] for one in yaml.safe_load(FILE.read_text())["nameReference"]}


def test_every_kind_with_a_cluster_ref_is_rewritten():
    specs = {kind: definitions()[kind].schema["properties"]["spec"]["properties"] for kind in USER_KINDS}
    assert {one["kind"] for one in REFERENCES["Cluster"]} == {
        kind for kind in specs if "clusterRef" in specs[kind]
    }


def test_every_path_exists():
    for field in (field for fields in REFERENCES.values() for field in fields):
        schema = definitions()[field["kind"]].schema
        for name in field["path"].split("/"):
            schema = schema.get("items", schema)
            if schema.get("x-kubernetes-preserve-unknown-fields"):
                break
            assert name in schema["properties"], field
            schema = schema["properties"][name]
