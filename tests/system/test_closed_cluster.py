"""The steps of docs/guides/authorization.md, with its manifests, as clients of `strandline dev` see them."""

from pathlib import Path
from typing import Any

import yaml
from tests.harness.cli.commands import invoke, strandline
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

REFUSED = "Topic authorization failed"


def manifest(kind: str, name: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}


class Site:
    def __init__(self, folder: Path, cluster: DevCluster) -> None:
        self.folder = folder
        self.cluster = cluster

    def apply(self, *manifests: dict[str, Any]) -> None:
        strandline(
            "apply", "-f", "-", "--data-dir", self.cluster.data_dir, stdin=yaml.safe_dump_all(manifests)
        )

    def write(self, user: str, topic: str) -> str:
        """Write a record; return the complaint."""
        who = ["--server", self.cluster.bootstrap]
        if user:
            who = ["--properties", str(self.cluster.data_dir / "users" / f"{user}.properties")]
        result = invoke("produce", topic, *who, stdin="x\n")
        return "" if result.exit_code == 0 else result.stderr

    def until(self, user: str, topic: str, *, refused: bool) -> None:
        """Wait until the last change has reached the broker."""

        def has_expected_result() -> bool:
            error = self.write(user, topic)
            return REFUSED in error if refused else not error

        wait_for(has_expected_result, lambda: (user, topic, self.write(user, topic)))


def test_a_cluster_is_closed_step_by_step(tmp_path: Path) -> None:
    listener = f"SASL_PLAINTEXT://127.0.0.1:{reserve_ports()}"
    with DevCluster(tmp_path / "data", options=("--listener", listener)) as cluster:
        site = Site(tmp_path, cluster)
        login = {"clusterRef": {"name": "any"}, "authentication": {"type": "scram-sha-512"}}
        site.apply(*(manifest("Topic", name, clusterRef={"name": "any"}) for name in ("orders", "other")))
        site.apply(*(manifest("User", name, **login) for name in ("admin", "shop")))
        for user in ("admin", "shop", ""):
            site.until(user, "orders", refused=False)
        step = {
            "authorization": {"type": "simple", "superUsers": ["admin"], "allowEveryoneIfNoAclFound": True}
        }
        site.apply(manifest("Cluster", "any", **step))
        acls = [{"resource": {"type": "topic", "name": "orders"}, "operations": ["Write"]}]
        site.apply(manifest("User", "shop", **login, authorization={"type": "simple", "acls": acls}))
        site.until("", "orders", refused=True)
        for user, topic in (("shop", "orders"), ("admin", "orders"), ("", "other")):
            site.until(user, topic, refused=False)
        del step["authorization"]["allowEveryoneIfNoAclFound"]
        site.apply(manifest("Cluster", "any", **step))
        site.until("shop", "other", refused=True)
        for user, topic in (("shop", "orders"), ("admin", "other")):
            site.until(user, topic, refused=False)
