"""The console learns from a real broker whether its user may see data that no ACL protects."""

from pathlib import Path

import yaml
from confluent_kafka.admin import AdminClient, NewTopic
from tests.harness.cli.commands import strandline
from tests.harness.cli.console import Console, running_console
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline_cli.client.admin.acls import list_acls, may_describe_everything
from strandline_client.kafka.java_formats import parse_jaas, parse_properties


def describe(kind: str, name: str | None = None, pattern: str = "literal", effect: str = "allow") -> dict:
    resource = {"type": kind} | ({"name": name, "patternType": pattern} if name else {})
    return {"resource": resource, "operations": ["Describe"], "type": effect}


CLUSTER, ALL_TOPICS = describe("cluster"), describe("topic", "*")
ACLS_BY_USER = {
    "auditor": [CLUSTER, ALL_TOPICS],
    "no-cluster": [ALL_TOPICS],
    "one-topic": [CLUSTER, describe("topic", "orders")],
    "denied-name": [CLUSTER, ALL_TOPICS, describe("topic", "orders", effect="deny")],
    "denied-prefix": [CLUSTER, ALL_TOPICS, describe("topic", "pay", "prefix", "deny")],
}


def manifest(kind: str, name: str, spec: dict) -> dict:
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def user(name: str) -> dict:
    spec = {
        "clusterRef": {"name": "demo"},
        "authentication": {"type": "scram-sha-512"},
        "authorization": {"type": "simple", "acls": ACLS_BY_USER[name]},
    }
    return manifest("User", name, spec)


def connect(properties: Path) -> AdminClient:
    wait_for(properties.exists)
    settings = parse_properties(properties.read_text())
    _, login = parse_jaas(settings.pop("sasl.jaas.config"))
    return AdminClient(settings | {"sasl.username": login["username"], "sasl.password": login["password"]})


def get_once_checked(console: Console, path: str) -> tuple[int, bytes]:
    """Send a request after the console's first check of the permissions has ended."""
    wait_for(lambda: console.request("/v1/users")[0] != 503)
    return console.request(path)


def test_only_a_user_whom_no_acl_restricts_may_describe_everything(tmp_path: Path) -> None:
    options = ("--listener", f"SASL_PLAINTEXT://127.0.0.1:{reserve_ports(1)}")
    with DevCluster(tmp_path / "data", options=options) as cluster:
        anonymous = AdminClient({"bootstrap.servers": cluster.bootstrap})
        assert may_describe_everything(anonymous), "authorization is disabled"
        anonymous.create_topics([NewTopic("orders", 1)])["orders"].result(60)
        strandline("produce", "orders", "--server", cluster.bootstrap, stdin="first\n")
        authorization = {"type": "simple", "superUsers": ["User:ANONYMOUS"]}
        manifests = [manifest("Cluster", "demo", {"authorization": authorization}), *map(user, ACLS_BY_USER)]
        strandline("apply", "-f", "-", "--data-dir", cluster.data_dir, stdin=yaml.safe_dump_all(manifests))
        acl_count = sum(map(len, ACLS_BY_USER.values()))
        wait_for(lambda: len(list_acls(anonymous)) == acl_count)

        admins = {name: connect(cluster.data_dir / "users" / f"{name}.properties") for name in ACLS_BY_USER}
        assert [name for name, admin in admins.items() if may_describe_everything(admin)] == ["auditor"]
        assert may_describe_everything(anonymous), "a super user"
        topics = anonymous.list_topics(timeout=60).topics
        assert [name for name in topics if not name.startswith("__")] == ["orders"], "no topic was created"

        super_user = Console((cluster.data_dir / "console.url").read_text().strip())
        assert b"auditor" in get_once_checked(super_user, "/v1/users")[1]
        record = "/v1/topics/orders/records/0/0"
        for path in ("/", "/web/main.js", "/v1/tenants", "/v1/rebalances", "/v1/topics/orders", record):
            assert super_user.request(path)[0] == 200, path
        assert super_user.request(f"{record}/value") == (200, b"first")

        properties = cluster.data_dir / "users" / "denied-name.properties"
        with running_console("--properties", properties, "--data-dir", cluster.data_dir) as restricted:
            assert get_once_checked(restricted, "/v1/users")[0] == 403
            for path in ("overview", "acls"):
                assert "orders" not in str(restricted.get(path))
