"""Divides the end-to-end tests into *shards*, which run independently, and declares the tests that need the lab.

E2E_SHARD names a shard or a single module. A test that is skipped then fails, unless `LAB_ONLY` explains the skip.
`python -m e2e.shards` prints the selected modules, so that a script can prepare only what they need.
"""

import os
import sys
from collections.abc import Mapping

# A shard that takes longer should be divided. The soak test takes as long as it is told to.
BUDGET_MINUTES = 45
SHARDS = {
    "basics": (
        "test_changes",
        "test_console",
        "test_groups",
        "test_install",
        "test_mistakes",
        "test_pod_template",
        "test_revisions",
        "test_table",
    ),
    "defaults": ("test_defaults",),
    "faults": ("test_faults", "test_outages", "test_scaling"),
    "access": ("test_mirror", "test_passwords", "test_production", "test_service_accounts", "test_tenants"),
    "bucket": ("test_bootstrap", "test_drill", "test_lost_namespace", "test_restore", "test_tiering"),
    "default-restore": ("test_default_restore",),
    "undo": ("test_bucket_copy", "test_everyday", "test_rollback", "test_undo"),
    "upgrade": ("test_production_upgrade", "test_upgrade"),
    "platforms": ("test_gateway", "test_gitops", "test_node_pool", "test_openshift"),
    "maintenance": ("test_autoscaling", "test_maintenance"),
    "broker-failures": ("test_broker_failures", "test_overlaps"),
    "partial-outages": ("test_partial_outages", "test_suspension"),
    "soak": ("test_soak",),
}

_SHARED_NETWORK = "a network that this machine shares with the pods and Services"
_LIVE_CLUSTER = "a spare node, control of DNS, and pods that Prometheus on this machine can reach"
# Modules and single tests that are skipped on other clusters, each with the feature of the lab that it needs.
LAB_ONLY = {
    "test_autoscaling": _SHARED_NETWORK,
    "test_broker_failures": _LIVE_CLUSTER,
    "test_bucket_copy": "MinIO, on which it creates a read-only key",
    "test_default_restore": "a bucket that this machine and the pods reach at the same address",
    "test_console": _SHARED_NETWORK,
    "test_gateway": _SHARED_NETWORK,
    "test_gitops": "Argo CD",
    "test_maintenance": _LIVE_CLUSTER,
    "test_node_pool": "a spare node",
    "test_overlaps": _LIVE_CLUSTER,
    "test_partial_outages": "packet filters on the nodes",
    "test_production_upgrade": _LIVE_CLUSTER,
    "test_rollback::test_etcd_is_restored": "snapshots of etcd",
    "test_soak": "volumes and a bucket that are directories of this machine",
    "test_suspension": _SHARED_NETWORK,
    "test_table": _SHARED_NETWORK,
}


class ShardError(Exception):
    """E2E_SHARD selects no tests. The message says what to set."""


def selected_modules(variables: Mapping[str, str]) -> tuple[str, ...]:
    """Return the modules that E2E_SHARD selects, or all modules if it is not set. Raises ShardError."""
    name = variables.get("E2E_SHARD")
    modules = tuple(module for shard in SHARDS.values() for module in shard)
    if name in SHARDS:
        modules = SHARDS[name]
    elif name in modules:
        modules = (name,)
    elif name:
        raise ShardError(
            f"E2E_SHARD is {name}; set it to a module such as test_install, or to one of: {' '.join(SHARDS)}"
        )
    if not variables.get("E2E_SOAK_MINUTES"):
        modules = tuple(module for module in modules if module != "test_soak")
    if not modules:
        raise ShardError("the soak test needs a duration; set E2E_SOAK_MINUTES")
    return modules


def needed_lab_feature(module: str, test: str) -> str | None:
    """Return the feature that a test needs, or None if the test must run on every cluster."""
    return LAB_ONLY.get(f"{module}::{test}") or LAB_ONLY.get(module)


if __name__ == "__main__":
    try:
        print(*selected_modules(os.environ))
    except ShardError as error:
        sys.exit(str(error))
