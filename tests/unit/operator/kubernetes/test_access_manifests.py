"""How the operator interprets the manifests that control access."""

import asyncio
import copy
import random
import re
from pathlib import Path

import pytest
from tests.harness.operator.kubernetes.builders import cluster_of
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.harness.operator.rule_cases import STORED_INVALID_USER
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.topics import kafka_admin
from strandline_cluster.access.acl import AclRule, Operation, ResourceType
from strandline_cluster.access.user_credentials import (
    UserEntry,
    change_credentials,
    entries_of,
    read_credentials,
)
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    LABEL_CLUSTER,
    USER,
    AccessRules,
    new_object,
)
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.validation.manifests import validate
from strandline_cluster.validation.schema import ManifestError
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import broker_settings, credentials_secret, pod_template
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.monitoring.events import EventPoster
from strandline_operator.process.orphans import Orphans


def blueprint_with(**authentication):
    listener = {"tls": {"secretName": "tls"}, "authentication": {"type": "oauth", **authentication}}
    listeners = [{"name": name, "port": port, **listener} for name, port in (("A", 9093), ("B", 9094))]
    return Blueprint(cluster_of({"listeners": listeners}), "shop", OperatorSettings(), 1)


@pytest.mark.parametrize(("field", "source"), [("secretName", "secret"), ("configMapName", "configMap")])
def test_an_external_issuer_has_its_own_audience_and_ca(field, source):
    blueprint = blueprint_with(
        issuer="https://id.example.org", audience="kafka", caBundle={field: "ca", "key": "root.pem"}
    )
    settings, pod = broker_settings(blueprint), pod_template(blueprint)["spec"]
    (volume,) = (one for one in pod["volumes"] if one["name"] == "issuer-ca")
    (mount,) = (one for one in pod["containers"][0]["volumeMounts"] if one["name"] == "issuer-ca")
    (item,) = volume[source]["items"]
    assert item["key"] == "root.pem"
    assert settings["sasl_oauthbearer_ca_file"] == f"{mount['mountPath']}/{item['path']}"
    assert settings["sasl_oauthbearer_expected_audience"] == "kafka"


def test_the_default_audience_names_the_cluster():
    settings = broker_settings(blueprint_with(issuer="https://id.example.org"))
    assert settings["sasl_oauthbearer_expected_audience"] == "strandline:shop/demo"
    assert "sasl_oauthbearer_ca_file" not in settings


def test_the_uninstall_steps_delete_the_credentials():
    pages = "".join(page.read_text() for page in (Path(__file__).parents[4] / "docs").rglob("*.md"))
    (kinds,) = re.findall(rf"kubectl delete (pvc,\S+) .*--selector {LABEL_CLUSTER}", pages)
    assert "secrets" in kinds.split(",")
    assert LABEL_CLUSTER in credentials_secret(blueprint_with())["metadata"]["labels"]


def test_a_user_that_was_stored_with_invalid_values_stays_editable():
    with pytest.raises(ManifestError):
        validate(STORED_INVALID_USER)
    edited = copy.deepcopy(STORED_INVALID_USER)
    edited["spec"]["quotas"]["producerByteRate"] = 1024
    validate(edited, STORED_INVALID_USER)
    edited["spec"]["authorization"]["acls"][0]["host"] = "10.0.0.0/16"
    with pytest.raises(ManifestError, match="host must be one IP address"):
        validate(edited, STORED_INVALID_USER)


def test_kafka_admin_of_a_deleted_cluster_stays_in_effect():
    cache, restarted = ClusterCache("demo"), ClusterCache("demo")
    assert kafka_admin(cache) == "None"
    cluster = new_object(CLUSTER, "demo", {"kafkaAdmin": "CreatedByKafka"})
    cache.replace(CLUSTER, [cluster])
    cache.apply(CLUSTER, Event(EventType.DELETED, cluster))
    restarted.from_bytes(cache.to_bytes())
    assert (restarted.cluster, kafka_admin(restarted)) == (None, "CreatedByKafka")


@run_with(run_with_virtual_threads)
async def test_a_user_that_is_deleted_after_its_cluster_is_revoked():
    store, client = SqliteStore(":memory:"), KubernetesClient(FakeApi())
    for owner in ("alice", "bob", "apps/carol"):
        name = owner.rpartition("/")[2]
        rule = AclRule(ResourceType.TOPIC, "orders", f"User:{name}", Operation.READ)
        await store.create(ACCESS_RULES, AccessRules("demo", f"User/{owner}", (rule,)).to_object())
        entry = {f"user.{owner.replace('/', '_')}": UserEntry(name, {}, "1")}
        await change_credentials(store, "demo", lambda _, entry=entry: entry)
    bob = new_object(
        USER, "bob", {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}}
    )
    bob["metadata"]["namespace"] = "shop"
    await store.create(USER, bob)
    orphans = Orphans(client, lambda _: store, EventPoster(client, lambda: 0), random.Random(1))
    running = asyncio.create_task(orphans.run())
    orphans.enqueue("shop", "shop", "demo")
    async with asyncio.timeout(10):
        while not (await store.get(USER, "bob")).get("status"):
            await asyncio.sleep(0.01)
    running.cancel()
    assert set(entries_of(await read_credentials(store, "demo"))) == {"user.bob", "user.apps_carol"}
    assert {obj["spec"]["managedBy"] for obj in (await store.list(ACCESS_RULES))[0]} == {
        "User/bob",
        "User/apps/carol",
    }
    await store.close()
