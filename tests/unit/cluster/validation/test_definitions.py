"""The CRDs are structural, described, cheap where they must be, and fit the objects that the code writes."""

from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any
from uuid import UUID

import cel
import orjson
import pytest
from tests.real import fast_yaml

from strandline_broker.security.quotas import MAX_QUOTAS
from strandline_cluster.access.acl import (
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)
from strandline_cluster.access.quotas import Entity, Limit, Quota
from strandline_cluster.model import (
    CLIENT_QUOTAS_MANAGER,
    KINDS,
    LEASE,
    MAX_RULES,
    NAMESPACE,
    SECRET,
    AccessRules,
    ClusterState,
    PartitionState,
    ReplicaRef,
    is_object_name,
    new_partition_set,
)
from strandline_cluster.settings import topic_config
from strandline_cluster.validation.manifests import load_path
from strandline_cluster.validation.schema import (
    Problem,
    definitions,
    definitions_directory,
    schema_problems,
    unknown_fields,
)

REPOSITORY = Path(__file__).resolve().parents[4]
KNOWN_KEYWORDS = {
    "type", "format", "description", "default", "enum", "pattern", "required", "properties", "additionalProperties",
    "items", "minimum", "maximum", "minLength", "maxLength", "minItems", "maxItems", "maxProperties",
    "x-kubernetes-validations", "x-kubernetes-list-type", "x-kubernetes-list-map-keys", "x-kubernetes-int-or-string",
    "x-kubernetes-preserve-unknown-fields",
}  # fmt: skip


def nodes(schema: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    yield path, schema
    for name, child in schema.get("properties", {}).items():
        yield from nodes(child, f"{path}.{name}")
    for keyword in ("items", "additionalProperties"):
        if isinstance(schema.get(keyword), dict):
            yield from nodes(schema[keyword], f"{path}[]")


@pytest.fixture(params=sorted(definitions()))
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@cache
def crds() -> dict[str, Any]:
    found = (fast_yaml.load(path.read_text()) for path in definitions_directory().glob("*.yaml"))
    return {crd["spec"]["names"]["kind"]: crd for crd in found}


def test_every_custom_kind_of_the_contract_has_a_definition() -> None:
    assert set(definitions()) == set(KINDS) - {LEASE, NAMESPACE, SECRET}
    for name, definition in definitions().items():
        assert (definition.plural, definition.has_status) == (KINDS[name].plural, KINDS[name].status)


def test_schemas_are_structural_and_described(kind: str) -> None:
    for path, schema in nodes(definitions()[kind].schema):
        assert ("type" in schema) != schema.get("x-kubernetes-int-or-string", False), path
        assert set(schema) <= KNOWN_KEYWORDS, path
        inner = path.rpartition(".")[0]
        explained = (
            "description" in schema
            or path.endswith("[]")
            or path.startswith((".apiVersion", ".kind", ".metadata"))
        )
        assert explained or "conditions[]" in inner, f"kubectl explain says nothing about {path}"
        if schema.get("type") == "array":
            assert "items" in schema, path
            assert "x-kubernetes-list-type" in schema, path


def test_every_list_of_specs_is_bounded(kind: str) -> None:
    for path, schema in nodes(definitions()[kind].schema):
        if path.startswith(".spec") and schema.get("type") == "array":
            assert "maxItems" in schema, path
        if path.startswith(".spec") and "additionalProperties" in schema:
            assert "maxProperties" in schema, path


def test_only_user_written_kinds_have_rules(kind: str) -> None:
    rules = [
        rule
        for _, schema in nodes(definitions()[kind].schema)
        for rule in schema.get("x-kubernetes-validations", ())
    ]
    assert bool(rules) == (kind in ("Cluster", "Topic", "User", "Rebalance", "Mirror", "Table"))
    for rule in rules:
        assert len(rule["message"]) > 40, "says what is wrong and what to do"
        assert "\n" not in rule["message"], "the API server refuses line breaks in messages"
        assert len(rule["message"]) < 2048
        assert rule["reason"] in {
            "FieldValueInvalid",
            "FieldValueForbidden",
            "FieldValueRequired",
        }
        cel.compile(rule["rule"])


def test_printer_columns_show_the_essential_status(kind: str) -> None:
    columns = {column["name"] for column in crds()[kind]["spec"]["versions"][0]["additionalPrinterColumns"]}
    assert "Age" in columns
    if kind in ("Cluster", "Topic"):
        assert columns >= {"Ready", "Partitions", "Under-Replicated", "Offline", "Unprotected", "Stored"}


def test_scale_and_status() -> None:
    version = crds()["Cluster"]["spec"]["versions"][0]
    assert version["subresources"]["scale"]["specReplicasPath"] == ".spec.replicas"
    status = definitions()["Cluster"].schema["properties"]["status"]["properties"]
    assert {"observedGeneration", "conditions", "replicas", "selector"} <= set(status)


def test_definitions_survive_an_uninstall() -> None:
    for crd in crds().values():
        assert crd["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
        assert crd["metadata"]["name"] == f"{crd['spec']['names']['plural']}.{crd['spec']['group']}"


def refused(kind: str, obj: dict[str, Any]) -> list[Problem]:
    schema = definitions()[kind].schema
    return [*unknown_fields(obj, schema), *schema_problems(kind, obj)]


def test_generated_objects_satisfy_the_schemas() -> None:
    state = PartitionState(
        replicas=(0, 1),
        isr=(ReplicaRef(0, 2**53 - 1),),
        leader=-1,
        leader_incarnation="a" * 12,
        elr=(ReplicaRef(1, 1),),
        recovering=True,
    )
    part = new_partition_set(
        cluster="demo",
        topic_id=UUID(int=7),
        topic_name="Orders_v1",
        slice_index=3,
        config={"a": "b"},
        partitions=(state,) * 100,
    )
    assert refused("PartitionSet", part.to_object()) == []
    assert (
        refused(
            "ClusterState", ClusterState("demo", 3, {"0": {"a": "b"}}, {}, (UUID(int=9),), "5f1c").to_object()
        )
        == []
    )
    too_many = part.to_object()
    too_many["spec"]["partitions"] *= 2
    assert [str(p) for p in refused("PartitionSet", too_many)] == [
        "spec.partitions: is too long (200); at most 100 allowed"
    ]


def test_access_rules_fit_and_stay_small() -> None:
    longest = AclRule(
        ResourceType.TRANSACTIONAL_ID,
        "x" * 512,
        f"User:{'y' * 507}",
        Operation.DESCRIBE_CONFIGS,
        host="0:" * 7 + "0",
    )
    rules = [longest] * (MAX_RULES - len(Operation) - len(ResourceType) - 2)
    rules += [longest._replace(operation=operation) for operation in Operation]
    rules += [longest._replace(resource_type=kind) for kind in ResourceType]
    rules += [
        longest._replace(permission=Permission.DENY),
        longest._replace(pattern_type=PatternType.PREFIXED),
    ]
    most = [
        Quota(Entity("y" * 508 + f"{number:04}", "x" * 512), dict.fromkeys(Limit, 1e9))
        for number in range(MAX_QUOTAS)
    ]
    quotas = AccessRules("demo", CLIENT_QUOTAS_MANAGER, (), quotas=tuple(most)).to_object()
    assert refused("AccessRules", quotas) == []
    assert len(orjson.dumps(quotas)) < 750_000
    for owner in ("kafka-admin", f"User/{'u' * 253}"):
        stored = AccessRules("demo", owner, tuple(rules), part=19 * (owner == "kafka-admin")).to_object()
        assert refused("AccessRules", stored) == []
        assert is_object_name(stored["metadata"]["name"])
        assert len(orjson.dumps(stored)) < 750_000, "etcd takes 1.5 MiB, with the fields that the server adds"
    stored["spec"]["rules"].append(longest.to_object())
    assert [problem.field for problem in refused("AccessRules", stored)] == ["spec.rules"]
    with pytest.raises(ValueError, match="at most 500"):
        AccessRules("demo", "User/orders", (*rules, longest)).to_object()


def test_examples_are_valid_and_their_configs_are_kafkas() -> None:
    found = load_path(REPOSITORY / "examples")
    assert [str(problem) for problem in found.problems] == []
    assert len(found.documents) >= 4
    clusters = {
        document.object["metadata"]["name"] for document in found.documents if document.key.kind == "Cluster"
    }
    for document in found.documents:
        topic_config.validate(document.object["spec"].get("config", {}))
        if document.key.kind == "Topic":
            assert document.object["spec"]["clusterRef"]["name"] in clusters
