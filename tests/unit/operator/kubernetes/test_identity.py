"""The brokers' identity in Kubernetes and their credentials for the bucket."""

from typing import Any

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec, named

from strandline_cluster.model import Object
from strandline_operator.kubernetes.objects import children


def objects(spec: dict[str, Any]) -> list[Object]:
    return children(blueprint_of_spec(spec))


def pod_template(found: list[Object]) -> dict[str, Any]:
    template: dict[str, Any] = named(found, "StatefulSet", "demo-broker")["spec"]["template"]
    return template


def test_a_custom_service_account_is_bound_to_the_broker_role_but_not_created() -> None:
    found = objects({"serviceAccount": {"name": "archive"}})
    assert all(obj["kind"] != "ServiceAccount" for obj in found)
    assert pod_template(found)["spec"]["serviceAccountName"] == "archive"
    binding = named(found, "RoleBinding", "demo-broker")
    assert [subject["name"] for subject in binding["subjects"]] == ["archive"]
    assert binding["roleRef"]["name"] == named(found, "Role", "demo-broker")["metadata"]["name"]


def test_another_identity_restarts_the_brokers() -> None:
    templates = [
        pod_template(objects({"serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": role}}}))
        for role in ("a", "b")
    ]
    assert templates[0] != templates[1]


def test_no_secret_of_the_bucket_is_in_the_environment() -> None:
    tiering = {"bucket": "records", "region": "$(HOME)", "credentialsSecret": {"name": "keys"}}
    (container,) = pod_template(objects({"tiering": tiering}))["spec"]["containers"]
    environment = {one["name"]: one for one in container["env"]}
    assert not any(name.startswith("AWS_") for name in environment)
    assert environment["STRANDLINE_TIERING_REGION"]["value"] == "$$(HOME)", "Kubernetes puts nothing into it"


@pytest.mark.parametrize("image", ["example.org/strandline:1.2.3", "example.org/strandline:1.2.2"])
def test_brokers_of_every_version_read_the_keys_from_files(image: str) -> None:
    found = objects({"image": image, "tiering": {"bucket": "records", "credentialsSecret": {"name": "keys"}}})
    (container,) = pod_template(found)["spec"]["containers"]
    assert "AWS_SECRET_ACCESS_KEY" not in {variable["name"] for variable in container["env"]}
    config = next(obj for obj in found if obj["kind"] == "ConfigMap")["data"]["broker.yaml"]
    assert "tiering_credentials_directory" in config


@pytest.mark.parametrize(
    ("spec", "said"),
    [
        ({}, False),
        ({"interBrokerEncryption": "Tls"}, False),
        ({"interBrokerEncryption": "None", "image": "mirror/strandline:1.2.3"}, True),
        ({"interBrokerEncryption": "None", "image": "mirror/strandline:1.2.2"}, True),
    ],
)
def test_brokers_encrypt_unless_the_cluster_says_otherwise(spec: dict[str, Any], said: bool) -> None:
    config = next(obj for obj in objects(spec) if obj["kind"] == "ConfigMap")["data"]["broker.yaml"]
    assert ("inter_broker_encryption: false" in config) is said
