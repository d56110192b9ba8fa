"""The health of Clusters and Topics in GitOps tools: our script for Argo CD, and expressions for Flux.

The script runs on Lua 5.1, the version that Argo CD implements, with statuses that the operator writes.
"""

from pathlib import Path
from typing import Any

import cel
import pytest
from lupa import lua51
from tests.real import fast_yaml

from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.validation.manifests import load_path
from strandline_cluster.validation.schema import apply_defaults, definitions
from strandline_operator.controller.status.conditions import Problem, conditions

GITOPS = Path(__file__).resolve().parents[3] / "manifests" / "gitops"
SCRIPT = (GITOPS / "health.lua").read_text(encoding="utf-8")
STARTING = Problem(Reason.WAITING_FOR_BROKERS, "1 of 3 brokers run")
ROLLING = Problem(Reason.ROLLING_UPDATE, "restarting broker 1")
OFFLINE = Problem(Reason.PARTITIONS_OFFLINE, "orders-0 has no leader")
BEHIND = Problem(Reason.PARTITIONS_UNDER_REPLICATED, "orders-0 has replicas that are not in sync")
REFUSED = Problem(Reason.SCALE_DOWN_REFUSED, "three brokers run", Effect.BLOCKED)
SUSPENDED = Problem(Reason.SUSPENDED, "the brokers are stopped")


def resource(*problems: Problem, observed: int = 2, **metadata: Any) -> dict[str, Any]:
    found = conditions(
        problems, ready_message="all is well", generation=observed, previous=(), now_ms=1_700_000_000_000
    )
    return {
        "metadata": {"name": "demo", "generation": 2, **metadata},
        "status": {"observedGeneration": observed, "conditions": found},
    }


NEW: dict[str, Any] = {"metadata": {"name": "demo", "generation": 1}}
CASES = [
    (resource(), "Healthy", "all is well"),
    (resource(STARTING), "Progressing", "1 of 3 brokers run"),
    (resource(ROLLING), "Healthy", "all is well"),
    (resource(BEHIND), "Healthy", "all is well"),
    (resource(OFFLINE), "Progressing", "orders-0 has no leader"),
    (resource(REFUSED), "Degraded", "three brokers run"),
    (resource(STARTING, REFUSED), "Degraded", "three brokers run"),
    (resource(SUSPENDED), "Suspended", "the brokers are stopped"),
    (resource(SUSPENDED, REFUSED), "Degraded", "three brokers run"),
    (resource(observed=1), "Progressing", "waiting for the operator"),
    (resource(deletionTimestamp="2026-01-01T00:00:00Z"), "Progressing", "is being deleted"),
    (NEW, "Progressing", "waiting for the operator"),
    ({**NEW, "status": {}}, "Progressing", "waiting for the operator"),
]


def health(script: str, obj: dict[str, Any]) -> tuple[str, str]:
    lua: Any = lua51.LuaRuntime(unpack_returned_tuples=True)
    # As Argo CD does: no way to files, processes or other modules.
    for name in ("os", "io", "require", "package", "debug", "python", "dofile", "loadfile"):
        lua.globals()[name] = None
    lua.globals().obj = lua.table_from(obj, recursive=True)
    found = lua.execute(script)
    return found.status, found.message


@pytest.mark.parametrize(("obj", "status", "message"), CASES)
def test_argo_cd_health_follows_the_conditions(obj: dict[str, Any], status: str, message: str) -> None:
    assert health(SCRIPT, obj) == (status, message)


def test_a_failure_that_is_not_being_reconciled_is_degraded() -> None:
    obj = resource(OFFLINE)
    for condition in obj["status"]["conditions"]:
        if condition["type"] == "Reconciling":
            condition["status"] = "False"
    assert health(SCRIPT, obj) == ("Degraded", "orders-0 has no leader")


def test_argo_cds_configuration_holds_that_script_for_both_kinds() -> None:
    patch = fast_yaml.load((GITOPS / "argocd-cm.yaml").read_text(encoding="utf-8"))
    assert patch == {
        "data": {
            f"resource.customizations.health.strandline.io_{kind}": SCRIPT
            for kind in ("Cluster", "Topic", "User", "Mirror", "Table")
        }
    }


@pytest.mark.parametrize(("obj", "status", "_message"), CASES)
def test_flux_calls_the_same_clusters_healthy(obj: dict[str, Any], status: str, _message: str) -> None:
    flux = fast_yaml.load((GITOPS / "flux-kustomization.yaml").read_text(encoding="utf-8"))
    expressions, for_topics, for_tables = flux["spec"]["healthCheckExprs"]
    assert for_topics == {**expressions, "kind": "Topic"}
    assert for_tables == {**expressions, "kind": "Table"}
    context = {"metadata": obj["metadata"], "status": obj.get("status", {})}

    def holds(name: str) -> bool:
        return bool(cel.evaluate(expressions[name], context))

    # Flux asks in this order; what is being deleted it does not ask about.
    answer = next((name for name in ("inProgress", "failed", "current") if holds(name)), "unknown")
    if "deletionTimestamp" not in obj["metadata"]:
        expected = {
            "Healthy": "current",
            "Suspended": "current",
            "Progressing": "inProgress",
            "Degraded": "failed",
        }
        assert answer == expected[status]


def documents(path: Path) -> list[dict[str, Any]]:
    return fast_yaml.load_all(path.read_text(encoding="utf-8"))


def test_the_repository_has_the_cluster_of_the_production_example() -> None:
    (cluster,), (admin,) = (
        documents(GITOPS / "production" / name) for name in ("cluster.yaml", "admin.yaml")
    )
    del cluster["spec"]["image"]
    assert [cluster, admin] == documents(GITOPS.parent / "examples" / "production.yaml")


@pytest.mark.parametrize("folder", ["production", "shop"])
def test_an_application_has_a_folder_of_valid_manifests(folder: str) -> None:
    application = documents(GITOPS / "applications" / f"{folder}.yaml")[-1]
    loaded = load_path(GITOPS / application["spec"]["source"]["path"])
    assert loaded.documents
    assert [str(problem) for problem in loaded.problems] == []


@pytest.mark.parametrize(
    "kind", [kind for kind, definition in definitions().items() if definition.has_status]
)
def test_flux_waits_for_an_object_that_no_operator_has_seen(kind: str) -> None:
    """Without expressions, Flux takes an object for ready unless a condition or `observedGeneration` says otherwise."""
    assert apply_defaults(NEW, definitions()[kind].schema)["status"] == {"observedGeneration": -1}
