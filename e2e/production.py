"""Creates the production cluster of the installation guide, and a tenant's application pod."""

from __future__ import annotations

import re
import shutil
import uuid
from pathlib import Path

import yaml

from e2e import documented
from e2e.environment import ROOT
from e2e.installation import in_client, start_client_pod
from e2e.kube import Kube, is_ready, pack, wait_for

HOME, TENANT, CLUSTER = "kafka", "shop", "production"
APPLICATION = ("python3", "/data/application.py")
WORKING_S = 180.0


def follow_guide(kube: Kube, bucket: dict[str, str], folder: Path, *, keep_placement: bool = False) -> None:
    """Create the Cluster and the application's User, with the tests' bucket and smaller resource requests.

    With `keep_placement`, the Cluster needs three zones and a node for each broker, as the manifest does.
    """
    cluster, admin = yaml.safe_load_all((ROOT / "manifests/examples/production.yaml").read_text())
    location = {"bucket": bucket["bucket"], "endpointUrl": bucket["endpoint"], "prefix": uuid.uuid4().hex}
    cluster["spec"]["tiering"] |= location
    cluster["spec"]["pod"]["resources"]["requests"] = {"cpu": "300m", "memory": "256Mi"}
    if not keep_placement:
        del cluster["spec"]["pod"]["affinity"], cluster["spec"]["pod"]["topologySpreadConstraints"]
    (folder / "production.yaml").write_text(yaml.safe_dump_all([cluster, admin]))
    keys = {"ACCESS_KEY": bucket["access_key"], "SECRET_KEY": bucket["secret_key"]}
    documented.run(kube.environment, "bucket-secret", placeholders=keys)
    documented.run(kube.environment, "production", folder)
    (user,) = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/guides/install.md").read_text(), re.DOTALL)
    kube.kubectl("create", "namespace", TENANT)
    kube.with_objects([yaml.safe_load(user)], "apply")
    wait_for(lambda: is_ready(kube.custom(TENANT, "users", "checkout")), WORKING_S, "the User")


def start_application(kube: Kube, programs: Path) -> None:
    """Start a pod that has the User's Secret, the directory `programs` and `application.py`."""
    shutil.copy(ROOT / "e2e/client/application.py", programs)
    start_client_pod(kube, TENANT, secret="checkout")
    with pack(programs).open("rb") as archive:
        in_client(kube, TENANT, "tar", "-x", "--no-same-owner", "-C", "/data", stdin=archive)
