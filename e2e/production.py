"""Creates the production cluster of the installation guide, and a tenant's application pod."""

import contextlib
import shutil
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path

import yaml

from e2e import documented
from e2e.environment import ROOT, Hooks
from e2e.installation import in_client, start_client_pod
from e2e.kube import Kube, is_ready, pack, wait_for

HOME, TENANT, CLUSTER = "kafka", "shop", "production"
MANIFEST = ROOT / "manifests/examples/production.yaml"
APPLICATION = ("python3", "/data/application.py")
WORKING_S = 180.0
ZONE = "topology.kubernetes.io/zone"
SPARE_NODE = "node-4"


def follow_guide(
    kube: Kube,
    bucket: dict[str, str],
    folder: Path,
    *,
    keep_placement: bool = False,
    broker_config: Mapping[str, object] = {},
    manifest: Path = MANIFEST,
) -> None:
    """Create the Cluster and the application's User, with the tests' bucket and smaller resource requests.

    With `keep_placement`, the Cluster needs three zones and a node for each broker, as the manifest does.
    None in `broker_config` removes a setting of the manifest.
    """
    cluster, admin = yaml.safe_load_all(manifest.read_text())
    location = {"bucket": bucket["bucket"], "endpointUrl": bucket["endpoint"], "prefix": uuid.uuid4().hex}
    cluster["spec"]["tiering"] |= location
    settings = {**cluster["spec"]["brokerConfig"], **broker_config}
    cluster["spec"]["brokerConfig"] = {name: value for name, value in settings.items() if value is not None}
    cluster["spec"]["pod"]["resources"]["requests"] = {"cpu": "300m", "memory": "256Mi"}
    if not keep_placement:
        del cluster["spec"]["pod"]["affinity"], cluster["spec"]["pod"]["topologySpreadConstraints"]
    (folder / "production.yaml").write_text(yaml.safe_dump_all([cluster, admin]))
    apply_manifests(kube, bucket, folder)
    kube.kubectl("create", "namespace", TENANT)
    kube.with_objects([yaml.safe_load(documented.sample("access: Tenant"))], "apply")
    wait_for(lambda: is_ready(kube.custom(TENANT, "users", "checkout")), WORKING_S, "the User")


def apply_manifests(kube: Kube, bucket: dict[str, str], folder: Path) -> None:
    """Create the namespace, the bucket's Secret and the objects of `folder/production.yaml`. Wait for the Cluster."""
    keys = {"ACCESS_KEY": bucket["access_key"], "SECRET_KEY": bucket["secret_key"]}
    documented.run(kube.environment, "bucket-secret", placeholders=keys)
    documented.run(kube.environment, "production", folder)


@contextlib.contextmanager
def spare_node(kube: Kube, hooks: Hooks) -> Iterator[None]:
    """Give the lab a fourth node, in its first zone."""
    try:
        hooks("node-on", SPARE_NODE)
        kube.kubectl("label", "--overwrite", "node", SPARE_NODE, f"{ZONE}=zone-1")
        yield
    finally:
        hooks("node-off", SPARE_NODE)
        kube.kubectl("delete", "node", SPARE_NODE, "--ignore-not-found")
        # Kubernetes would keep the pods of a deleted node for about a minute.
        on_node = f"--field-selector=spec.nodeName={SPARE_NODE}"
        kube.kubectl("delete", "pods", "--all-namespaces", on_node, "--force")


def volume_path(kube: Kube, claim: str) -> Path:
    """Return the directory of this machine that holds a broker's volume on the lab."""
    volume = kube.kubectl("get", "pvc", claim, "--namespace", HOME, "--output=jsonpath={.spec.volumeName}")
    path = kube.kubectl("get", "pv", volume, "--output=jsonpath={.spec.hostPath.path}")
    assert path, f"{volume} is not a directory of this machine"
    return Path(path)


def start_application(kube: Kube, programs: Path, node: str = "") -> None:
    """Start a pod that has the User's Secret, the directory `programs` and `application.py`."""
    shutil.copy(ROOT / "e2e/client/application.py", programs)
    start_client_pod(kube, TENANT, secret="checkout", node=node)
    with pack(programs).open("rb") as archive:
        in_client(kube, TENANT, "tar", "-x", "--no-same-owner", "-C", "/data", stdin=archive)
