"""The commands of the guide to tenants print what it shows, on `strandline dev` with `manifests/examples/tenants`."""

import asyncio

import pytest
from tests.harness.manual.pages import ROOT, commands, run_shell
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline_cli.store.layout import open_store
from strandline_cli.store.summary import condition
from strandline_cluster.model import TOPIC, USER

pytestmark = pytest.mark.long_running


def stored(data_dir, kind, namespace=""):
    async def read():
        async with open_store(data_dir) as store:
            return (await (store.in_namespace(namespace) if namespace else store).list(kind))[0]

    return asyncio.run(read())


def reasons(data_dir, *namespaces):
    objects = (obj for name in namespaces for kind in (TOPIC, USER) for obj in stored(data_dir, kind, name))
    return {condition(obj.get("status") or {}, "Ready").get("reason") for obj in objects}


def run_until(directory, line, accept):
    """Repeat a command until `accept` is true for its result, and return that result."""
    results = []

    def is_accepted():
        results.append(run_shell(directory, line))
        return accept(results[-1])

    wait_for(is_accepted, lambda: results[-1])
    return results[-1]


def test_the_guide_runs(tmp_path):
    (tmp_path / "manifests").symlink_to(ROOT / "manifests")
    data_dir = tmp_path / ".strandline"
    port = reserve_ports()
    with (
        DevCluster(data_dir, options=("--listener", f"SASL_PLAINTEXT://localhost:{port}")),
    ):
        for command in commands("docs/guides/tenants.md"):
            # Brokers load credentials and ACLs after the objects are Ready, and deny a client until then.
            if "--properties" in command.line:
                done = run_until(tmp_path, command.line, lambda done: done.returncode == 0)
            else:
                done = run_shell(tmp_path, command.line)
            assert command.matches(done.stdout), (command.line, done.stdout, done.stderr)
            assert done.returncode == 0, done.stderr
            wait_for(lambda: reasons(data_dir, "shop", "billing") == {"Ready"})

        for words in ("topic shop.orders", "shop.orders"):
            assert "sharedWith" in run_shell(tmp_path, f"strandline describe {words} -n shop").stdout

        assert (
            "get topics --namespace shop"
            in run_shell(tmp_path, "strandline describe topic absent -n shop").stderr
        )
        outside = "strandline consume orders --properties .strandline/users/shop_tools.properties"
        assert 'prefix, such as "shop."' in run_shell(tmp_path, outside).stderr
        listing = "strandline groups --properties .strandline/users/billing_tools.properties"
        assert "no groups that User:billing.tools may describe" in run_shell(tmp_path, listing).stderr
        deletion = "strandline topics delete shop.orders --properties .strandline/users/shop_tools.properties"
        assert "delete its Topic resource" in run_shell(tmp_path, deletion).stderr

        outsider = "sed 's/shop/other/g' manifests/examples/tenants/shop.yaml"
        assert run_shell(tmp_path, f"{outsider} | strandline apply -f -").returncode == 0
        wait_for(lambda: reasons(data_dir, "other") == {"NamespaceNotAllowed"})
        # The usage is in the Cluster's status, whose writes are rate-limited.
        lines = (
            ", 2 topics, ",
            'tenant shop (prefix "shop."): topics 1 of 10, partitions 1 of 50',
            "Topic other/other.orders: NamespaceNotAllowed",
        )
        run_until(tmp_path, "strandline status", lambda done: all(line in done.stdout for line in lines))
        done = run_shell(tmp_path, f"{outsider} | sed 's/, namespace: kafka//' | strandline apply -f -")
        assert "set spec.clusterRef.namespace to default" in done.stderr
