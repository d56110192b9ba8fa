"""`strandline console --cluster-name` reads Users, tenants and Rebalances from Kubernetes."""

import os

import pytest
from tests.harness.cli.console import running_console

from e2e.demo import READY_S, Demo
from e2e.kube import wait_for

pytestmark = pytest.mark.e2e


def test_the_console_finds_users_by_the_name_of_the_cluster(demo: Demo) -> None:
    kube = demo.kube
    if kube.environment.port_mapping is not None:
        pytest.skip("this needs a machine that reaches the pods")
    user = {
        "apiVersion": "strandline.io/v1alpha1",
        "kind": "User",
        "metadata": {"name": "console-reader"},
        "spec": {"clusterRef": {"name": demo.name}, "authentication": {"type": "scram-sha-512"}},
    }
    options: tuple[str, ...] = (
        "--server",
        demo.outside(),
        "--cluster-name",
        demo.name,
        "--namespace",
        demo.namespace,
    )
    # The Leases have names that only pods can resolve, so the guide forwards a broker's HTTP port.
    options += ("--status-url", f"{demo.broker(0).ip}:10092")
    environment = {**os.environ, "KUBECONFIG": str(kube.environment.kubeconfig)}
    kube.with_objects([user], "apply", "--namespace", demo.namespace)
    try:
        with running_console(*options, environment=environment) as console:
            wait_for(lambda: console.request("/v1/users")[0] != 503, READY_S, "the check of permissions")
            assert "console-reader" in [row["name"] for row in console.get("users")]
            assert console.get("tenants") == []
            assert isinstance(console.get("rebalances"), list)
            overview = console.get("overview")
            assert (overview["cluster"], len(overview["brokers"])) == (demo.name, len(demo.brokers()))
            assert overview["status"] == "available", "the console has not reached a broker's HTTP port"
            assert console.search("hello")[1] == set()
    finally:
        kube.with_objects([user], "delete", "--namespace", demo.namespace)
