"""Two teams share the Cluster of `manifests/examples/tenants`. Each has only its own namespace's permissions.

The tests share the Cluster and the pods, and run in this order.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from e2e.environment import ROOT
from e2e.installation import remove_namespace
from e2e.java import JAVA, build_program
from e2e.kube import Kube, condition, is_ready, pack, wait_for

pytestmark = pytest.mark.e2e

EXAMPLE, STREAMS = ROOT / "manifests/examples/tenants", ROOT / "tests/real/kafka/programs"
HOME, CLUSTER = "kafka", "events"
REFERENCE = {"name": CLUSTER, "namespace": HOME}
BOOTSTRAP = f"{CLUSTER}-bootstrap.{HOME}.svc:9095"
TOPICS = {"shop": "shop.orders", "billing": "billing.invoices"}
WORKING_S = 300.0
DENIED = "TOPIC_AUTHORIZATION_FAILED"
STREAMS_SETTINGS = f"""
application.id=shop.words
bootstrap.servers={BOOTSTRAP}
processing.guarantee=exactly_once_v2
state.dir=/data/state
dsl.store.suppliers.class=org.apache.kafka.streams.state.BuiltInDslStoreSuppliers$InMemoryDslStoreSuppliers
default.key.serde=org.apache.kafka.common.serialization.Serdes$StringSerde
default.value.serde=org.apache.kafka.common.serialization.Serdes$StringSerde
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=/var/run/kafka/ca.crt
sasl.mechanism=OAUTHBEARER
sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
sasl.oauthbearer.token.endpoint.url=file:///var/run/kafka/token
"""


def _object(kind: str, name: str, **content: Any) -> dict[str, Any]:
    version = "strandline.io/v1alpha1" if kind in ("Topic", "User") else "v1"
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **content}


@dataclass(frozen=True, slots=True)
class Team:
    """A member of the group that may use the namespace `name`, and nothing else."""

    kube: Kube
    name: str
    folder: Path

    def kubectl(self, *arguments: str, **options: Any) -> str:
        identity = ("--as", f"member-of-{self.name}", "--as-group", f"team-{self.name}")
        return self.kube.kubectl(*identity, "--namespace", self.name, *arguments, **options)

    def apply(self, *objects: dict[str, Any]) -> None:
        file = self.folder / "objects.json"
        file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        self.kubectl("apply", "--filename", str(file))

    def does(self, *operations: str) -> list[str]:
        """Return the results of Kafka operations in the team's pod (see `client/tenant.py`)."""
        with (ROOT / "e2e" / "client" / "tenant.py").open("rb") as program:
            command = ("exec", "--stdin", "app", "--", "python3", "-", BOOTSTRAP, *operations)
            results: list[str] = json.loads(self.kubectl(*command, stdin=program, timeout_s=WORKING_S))
        print(
            f"\n{self.name}:", *(f"{a} -> {b}" for a, b in zip(operations, results, strict=True)), sep="\n  "
        )
        return results

    def wait_until_ready(self, plural: str, name: str) -> None:
        wait_for(
            lambda: is_ready(self.kube.custom(self.name, plural, name)), WORKING_S, f"{self.name}/{name}"
        )

    def rejection(self, obj: dict[str, Any]) -> str:
        """Apply an object, and return the message with which the operator rejects it."""
        self.apply(obj)

        def stalled() -> Any:
            found = self.kube.custom(self.name, f"{obj['kind'].lower()}s", obj["metadata"]["name"])
            return condition(found, "Stalled").get("message")

        message = str(wait_for(stalled, WORKING_S, "a rejection"))
        print(f"\n{self.name}: {obj['kind']} {obj['metadata']['name']}: {message}")
        return message


def _pod(kube: Kube) -> dict[str, Any]:
    token = {"audience": f"strandline:{HOME}/{CLUSTER}", "path": "token"}
    sources = [{"serviceAccountToken": token}, {"configMap": {"name": "authority"}}]
    container = {
        "name": "client",
        "image": kube.environment.client_image,
        "imagePullPolicy": kube.environment.pull_policy,
        "command": ["sleep", "infinity"],
        "resources": {"requests": {"cpu": "500m"}},
        "volumeMounts": [
            {"name": "kafka", "mountPath": "/var/run/kafka"},
            {"name": "data", "mountPath": "/data"},
        ],
    }
    spec = {
        "serviceAccountName": "app",
        "automountServiceAccountToken": False,
        "containers": [container],
        "volumes": [{"name": "kafka", "projected": {"sources": sources}}, {"name": "data", "emptyDir": {}}],
        "terminationGracePeriodSeconds": 0,
    }
    return _object("Pod", "app", spec=spec)


def _remove_all(kube: Kube) -> None:
    for namespace in (*TOPICS, HOME):
        remove_namespace(kube, namespace)
    kube.kubectl("delete", "clusterrole", "strandline-tenant", "--ignore-not-found")


@pytest.fixture(scope="module")
def teams(operator: Kube, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Team, Team]]:
    folder = tmp_path_factory.mktemp("tenants")
    _remove_all(operator)
    operator.kubectl("apply", "--filename", str(EXAMPLE / "platform.yaml"))
    wait_for(lambda: is_ready(operator.custom(HOME, "clusters", CLUSTER)), WORKING_S, "the Cluster")
    authority = operator.kubectl(
        "get", "configmap", f"{CLUSTER}-ca", "--namespace", HOME, r"--output=jsonpath={.data.ca\.crt}"
    )
    shop, billing = (Team(operator, name, folder) for name in TOPICS)
    for team in (shop, billing):
        role = ("--clusterrole=edit", f"--group=team-{team.name}")
        operator.kubectl("create", "rolebinding", "edit", "--namespace", team.name, *role)
        team.kubectl("apply", "--filename", str(EXAMPLE / f"{team.name}.yaml"))
        trust = _object("ConfigMap", "authority", data={"ca.crt": authority})
        team.apply(trust, _object("ServiceAccount", "app"), _pod(operator))
    for team in (shop, billing):
        team.wait_until_ready("topics", TOPICS[team.name])
        team.wait_until_ready("users", "app")
        team.wait_until_ready("users", "tools")
        team.kubectl("wait", "pod/app", "--for=condition=Ready", "--timeout=110s")
    yield shop, billing
    if not operator.environment.keep:
        _remove_all(operator)


def test_each_team_writes_and_reads_without_a_secret(teams: tuple[Team, Team]) -> None:
    for team in teams:
        topic = TOPICS[team.name]
        results = team.does(f"write {topic} hello", f"read {topic} {team.name}.readers", "list")
        assert results == ["ok", "hello", topic]


def test_neither_team_can_read_change_delete_or_impersonate_the_other(teams: tuple[Team, Team]) -> None:
    for team, other in (teams, teams[::-1]):
        own, foreign = TOPICS[team.name], TOPICS[other.name]
        assert team.does(
            f"read {foreign} {team.name}.readers",
            f"write {foreign} x",
            f"configure {foreign}",
            f"delete {foreign}",
            f"read {own} {other.name}.readers",
            f"delete {own}",
        ) == [DENIED, DENIED, DENIED, DENIED, "GROUP_AUTHORIZATION_FAILED", "POLICY_VIOLATION"]
        for command in (
            ("delete", "topics.strandline.io", foreign, "--namespace", other.name),
            ("create", "token", "app", "--namespace", other.name),
            ("get", "partitionsets", "--namespace", HOME),
        ):
            with pytest.raises(AssertionError, match=r"(?i)forbidden"):
                team.kubectl(*command)
        topic = {"clusterRef": REFERENCE, "deletionPolicy": "Delete"}
        assert f'use "{team.name}.{foreign}"' in team.rejection(_object("Topic", foreign, spec=topic))
        team.kubectl("delete", "topics.strandline.io", foreign)
        user = {"clusterRef": REFERENCE, "authentication": {"type": "oauth"}, "access": "Tenant"}
        user["username"] = f"system:serviceaccount:{other.name}:app"
        assert "another namespace" in team.rejection(_object("User", "impostor", spec=user))
        acls = [{"resource": {"type": "topic", "name": foreign}, "operations": ["Read"]}]
        user = {
            "clusterRef": REFERENCE,
            "serviceAccountName": "x",
            "authorization": {"type": "simple", "acls": acls},
        }
        assert "ask its owner to share" in team.rejection(_object("User", "reader", spec=user))


def test_a_shared_topic_can_be_read_but_not_written(teams: tuple[Team, Team]) -> None:
    shop, billing = teams
    patch = json.dumps({"spec": {"sharedWith": ["billing"]}})
    shop.kubectl("patch", "topics.strandline.io", "shop.orders", "--type=merge", "--patch", patch)
    billing.wait_until_ready("users", "reader")
    wait_for(lambda: billing.does("read shop.orders billing.readers") == ["hello"], WORKING_S, "the share")
    assert billing.does("write shop.orders x") == [DENIED]


def _pack_word_count(folder: Path) -> Path:
    """Return an archive with the Streams program, its libraries, its settings and a Java runtime."""
    content = build_program(STREAMS / "WordCount.java", folder)
    (content / "streams.properties").write_text(STREAMS_SETTINGS)
    return pack(content)


def test_kafka_streams_runs_as_a_tenant(teams: tuple[Team, Team], tmp_path: Path) -> None:
    shop = teams[0]
    shop.apply(_object("Topic", "shop.counts", spec={"clusterRef": REFERENCE}))
    with _pack_word_count(tmp_path).open("rb") as archive:
        shop.kubectl(
            "exec", "--stdin", "app", "--", "tar", "-x", "--no-same-owner", "-C", "/data", stdin=archive
        )
    shop.wait_until_ready("topics", "shop.counts")
    program = (*JAVA, "WordCount", "/data/streams.properties", "shop.orders", "shop.counts")
    shop.kubectl("exec", "app", "--", "sh", "-c", '"$@" </dev/null >/data/log 2>&1 &', "sh", *program)
    try:
        count, topics = shop.does("read shop.counts shop.readers", "list")
    finally:
        print(shop.kubectl("exec", "app", "--", "tail", "-n", "40", "/data/log"))
    assert count == "1"
    assert {"shop.words-counts-changelog", "shop.words-counts-repartition"} < set(topics.split())

    def usage() -> Any:
        return (shop.kube.custom(HOME, "clusters", CLUSTER) or {})["status"]["tenants"][1]["usage"]

    wait_for(
        lambda: usage() == {"topics": 4, "partitions": 4}, WORKING_S, "the Streams topics to count for shop"
    )


def test_deleting_a_namespace_finishes_and_keeps_the_data(teams: tuple[Team, Team]) -> None:
    kube = teams[0].kube
    remove_namespace(kube, "billing", by_force=False)

    def sources() -> set[str]:
        return {one["spec"]["managedBy"] for one in kube.customs(HOME, "accessrules")}

    wait_for(lambda: sources() == {"User/shop/app", "User/shop/tools"}, WORKING_S, "the revocation")
    (kept,) = kube.customs(HOME, "partitionsets", "strandline.io/topic=billing.invoices")
    assert (kept["spec"]["deleting"], kept["spec"]["owner"]["namespace"]) == (False, "billing")

    # The Cluster's author can still hand the records to a reader.
    acls = [{"resource": {"type": "topic", "name": "billing.invoices"}, "operations": ["Read"]}]
    acls += [{"resource": {"type": "group", "name": "audit"}, "operations": ["Read"]}]
    spec = {
        "clusterRef": REFERENCE,
        "username": "system:serviceaccount:shop:app",
        "authentication": {"type": "oauth"},
    }
    file = teams[0].folder / "auditor.json"
    file.write_text(
        json.dumps(_object("User", "audit", spec={**spec, "authorization": {"type": "simple", "acls": acls}}))
    )
    teams[0].kubectl("delete", "users.strandline.io", "app")
    kube.kubectl("apply", "--namespace", HOME, "--filename", str(file))
    wait_for(lambda: is_ready(kube.custom(HOME, "users", "audit")), WORKING_S, "the auditor")
    wait_for(lambda: teams[0].does("read billing.invoices audit") == ["hello"], WORKING_S, "the kept record")
