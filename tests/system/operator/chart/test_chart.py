"""The rendered Helm chart. Without `helm` in PATH or $KUBE_ASSETS, only the generated manifests are checked."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.real import fast_yaml

from strandline_cluster.model import Object
from strandline_operator.kubernetes.objects import children
from strandline_operator.kubernetes.pod_security import PodPermissions
from strandline_operator.kubernetes.settings import OperatorSettings

ROOT = Path(__file__).resolve().parents[4]
CHART = ROOT / "charts" / "strandline"
INSTALL = ROOT / "manifests" / "install.yaml"
HELM = shutil.which("helm", path=os.pathsep.join([os.environ.get("KUBE_ASSETS", ""), os.environ["PATH"]]))

needs_helm = pytest.mark.skipif(HELM is None, reason="helm is not installed")


def helm(*arguments: str, chart: Path = CHART) -> subprocess.CompletedProcess[str]:
    assert HELM is not None
    return subprocess.run(
        [HELM, "template", "strandline", str(chart), "--kube-version", "1.34.0", *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


def rendered(*arguments: str, chart: Path = CHART) -> list[Object]:
    result = helm("--namespace", "strandline-system", *arguments, chart=chart)
    assert result.returncode == 0, result.stderr
    return [obj for obj in fast_yaml.load_all(result.stdout) if obj]


def installed() -> list[Object]:
    return [obj for obj in fast_yaml.load_all(INSTALL.read_text(encoding="utf-8")) if obj]


def of_kind(objects: list[Object], kind: str) -> list[Object]:
    return [obj for obj in objects if obj["kind"] == kind]


def environment(objects: list[Object]) -> dict[str, str]:
    (deployment,) = of_kind(objects, "Deployment")
    variables = deployment["spec"]["template"]["spec"]["containers"][0]["env"]
    return {one["name"]: one.get("value", "x") for one in variables}


@needs_helm
def test_the_plain_manifests_are_what_the_chart_makes() -> None:
    written = [obj for obj in installed() if obj["kind"] != "Namespace"]
    assert written == rendered("--include-crds"), "run `make manifests`"


def test_the_plain_manifests_hold_the_definitions_of_this_repository() -> None:
    definitions = {obj["metadata"]["name"]: obj for obj in of_kind(installed(), "CustomResourceDefinition")}
    for path in sorted((ROOT / "crds").glob("*.yaml")):
        expected = fast_yaml.load(path.read_text(encoding="utf-8"))
        assert definitions.pop(expected["metadata"]["name"]) == expected, "run `make manifests`"
        assert expected["metadata"]["annotations"] == {
            "helm.sh/resource-policy": "keep",
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "argocd.argoproj.io/sync-wave": "-2",
            "kustomize.toolkit.fluxcd.io/prune": "disabled",
        }, "deleting a CRD deletes the state of all clusters"
    assert not definitions


def test_the_chart_has_the_definitions_of_this_repository_as_files() -> None:
    """Helm warns of links, and some tools that fetch charts from Git leave them out."""
    assert not [path for path in (CHART, *CHART.rglob("*")) if path.is_symlink()]
    found, expected = (
        {path.name: path.read_bytes() for path in folder.iterdir()}
        for folder in (CHART / "crds", ROOT / "crds")
    )
    assert found == expected, "run `make manifests`"


@needs_helm
def test_helm_has_nothing_to_warn_of() -> None:
    assert helm().stderr == ""


def test_the_image_that_make_builds_is_the_one_that_the_chart_names() -> None:
    command = subprocess.run(
        ["make", "-n", "image"], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout
    (deployment,) = of_kind(installed(), "Deployment")
    assert deployment["spec"]["template"]["spec"]["containers"][0]["image"] in command.split()


def test_the_operator_has_minimal_permissions() -> None:
    (deployment,) = of_kind(installed(), "Deployment")
    pod = deployment["spec"]["template"]["spec"]
    assert pod["securityContext"]["runAsNonRoot"] is True
    context = pod["containers"][0]["securityContext"]
    assert context["readOnlyRootFilesystem"] is True
    assert context["allowPrivilegeEscalation"] is False
    assert context["capabilities"] == {"drop": ["ALL"]}
    for obj in installed():
        for rule in obj.get("rules", ()):
            assert not any("*" in values for values in rule.values())
            assert not {"escalate", "bind", "impersonate"} & set(rule["verbs"])
            if "secrets" in rule["resources"]:
                assert rule["verbs"] == ["create", "get", "patch"], "by name: neither list nor watch"


def test_the_operator_may_do_what_it_grants_to_brokers() -> None:
    """Nobody can make a Role that allows more than he may do himself."""
    (own,) = of_kind(installed(), "ClusterRole")
    allowed = {
        (group, resource, verb)
        for rule in own["rules"]
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for verb in rule["verbs"]
    }
    login = {"name": "A", "port": 9092, "authentication": {"type": "scram-sha-512"}}
    (role,) = of_kind(children(blueprint_of_spec({"listeners": [login]})), "Role")
    for rule in role["rules"]:
        for resource in rule["resources"]:
            for verb in rule["verbs"]:
                assert (rule["apiGroups"][0], resource, verb) in allowed


def test_the_operator_understands_its_environment() -> None:
    settings = OperatorSettings.from_environment(environment(installed()))
    (deployment,) = of_kind(installed(), "Deployment")
    assert settings.image == deployment["spec"]["template"]["spec"]["containers"][0]["image"]
    assert settings.namespace == ""
    assert settings.network_policy
    assert not settings.volume_permissions
    assert settings.resources["requests"] == {"cpu": "100m", "memory": "256Mi"}


@needs_helm
def test_values_reach_the_operator() -> None:
    objects = rendered(
        "--set=image.repository=localhost/strandline,image.tag=lab,image.pullPolicy=Never",
        "--set=imagePullSecrets={one,two},brokers.volumePermissions=true,brokers.networkPolicy=false",
        "--set=watchNamespace=shop,clusterDomain=example.local",
    )
    settings = OperatorSettings.from_environment(environment(objects))
    assert settings.image == "localhost/strandline:lab"
    assert settings.image_pull_policy == "Never"
    assert settings.image_pull_secrets == ("one", "two")
    assert settings.namespace == "shop"
    assert settings.cluster_domain == "example.local"
    assert settings.volume_permissions
    assert not settings.network_policy


@needs_helm
def test_a_namespaced_operator_has_permissions_only_in_its_namespace() -> None:
    objects = rendered("--set=watchNamespace=shop")
    (cluster_role,) = of_kind(objects, "ClusterRole")
    assert {r for rule in cluster_role["rules"] for r in rule["resources"]} == {"nodes", "storageclasses"}
    assert {v for rule in cluster_role["rules"] for v in rule["verbs"]} == {"get"}
    (role,) = [r for r in of_kind(objects, "Role") if r["metadata"]["namespace"] == "shop"]
    assert "partitionsets" in {r for rule in role["rules"] for r in rule["resources"]}


@needs_helm
def test_a_digest_pins_the_image() -> None:
    digest = "sha256:" + "0" * 64
    settings = OperatorSettings.from_environment(environment(rendered(f"--set=image.digest={digest}")))
    assert settings.image == f"ghcr.io/strandline/strandline@{digest}"


@needs_helm
def test_the_example_cluster_has_three_brokers_and_survives_an_uninstall() -> None:
    assert not of_kind(rendered(), "Cluster")
    (cluster,) = of_kind(rendered("--set=exampleCluster.enabled=true"), "Cluster")
    assert cluster["spec"]["replicas"] == 3
    assert cluster["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


@needs_helm
@pytest.mark.parametrize(
    "value", ["image.pullPolicy=Sometimes", "image.digest=sha256:1", "imagePulSecrets={a}"]
)
def test_invalid_values_fail_the_schema(value: str) -> None:
    result = helm(f"--set={value}")
    assert result.returncode != 0
    assert "schema" in result.stderr


def test_the_schema_knows_every_value() -> None:
    values: dict[str, Any] = fast_yaml.load((CHART / "values.yaml").read_text(encoding="utf-8"))
    schema = json.loads((CHART / "values.schema.json").read_text(encoding="utf-8"))
    for name, value in values.items():
        assert name in schema["properties"]
        known = schema["properties"][name].get("properties")
        if isinstance(value, dict) and known is not None:
            assert value.keys() <= known.keys()


def test_versions_agree() -> None:
    chart = fast_yaml.load((CHART / "Chart.yaml").read_text(encoding="utf-8"))
    project = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    found = re.search(r'^version = "(.+)"', project, re.MULTILINE)
    assert found is not None
    assert chart["version"] == chart["appVersion"] == found[1]
    assert OperatorSettings().image.endswith(f":{found[1]}")


def test_the_operator_does_not_stay_on_a_lost_node_for_minutes() -> None:
    (deployment,) = of_kind(installed(), "Deployment")
    pod = deployment["spec"]["template"]["spec"]
    patience = {one["key"]: one["tolerationSeconds"] for one in pod["tolerations"]}
    assert patience == {"node.kubernetes.io/not-ready": 30, "node.kubernetes.io/unreachable": 30}
    (spread,) = pod["topologySpreadConstraints"]
    assert spread["topologyKey"] == "kubernetes.io/hostname"
    assert spread["labelSelector"] == deployment["spec"]["selector"]


@needs_helm
def test_the_operator_gets_its_priority_class() -> None:
    (deployment,) = of_kind(rendered("--set=operator.priorityClassName=critical"), "Deployment")
    assert deployment["spec"]["template"]["spec"]["priorityClassName"] == "critical"


def test_two_operators_prefer_different_nodes_and_are_disrupted_one_at_a_time() -> None:
    (deployment,), (budget,) = (of_kind(installed(), kind) for kind in ("Deployment", "PodDisruptionBudget"))
    spec = deployment["spec"]
    assert spec["replicas"] == 2
    assert spec["strategy"]["rollingUpdate"] == {"maxSurge": 0, "maxUnavailable": 1}
    assert (budget["spec"]["maxUnavailable"], budget["spec"]["selector"]) == (1, spec["selector"])
    (preferred,) = spec["template"]["spec"]["affinity"]["podAntiAffinity"].values()
    assert preferred[0]["podAffinityTerm"] == {
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": spec["selector"],
    }


@needs_helm
@pytest.mark.parametrize(("kind", "keeps_default"), [("nodeAffinity", True), ("podAntiAffinity", False)])
def test_only_a_pod_anti_affinity_replaces_the_default_one(kind: str, keeps_default: bool) -> None:
    (deployment,) = of_kind(rendered(f"--set=operator.affinity.{kind}.own=rule"), "Deployment")
    affinity = deployment["spec"]["template"]["spec"]["affinity"]
    assert affinity[kind] == {"own": "rule"}
    assert ("preferredDuringSchedulingIgnoredDuringExecution" in affinity["podAntiAffinity"]) == keeps_default


@needs_helm
@pytest.mark.parametrize("replicas", [0, 1])
def test_a_single_operator_runs_until_its_replacement_is_ready(replicas: int) -> None:
    (deployment,) = of_kind(rendered(f"--set=operator.replicas={replicas}"), "Deployment")
    assert deployment["spec"]["replicas"] == replicas
    assert deployment["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}


@needs_helm
def test_an_unset_value_gets_its_default(tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` replaces values.yaml with the values of the previous chart."""
    chart = Path(shutil.copytree(CHART, tmp_path / "chart"))
    values = fast_yaml.load((CHART / "values.yaml").read_text(encoding="utf-8"))
    # Every version of the chart has had these. If they are unset, the user has removed them.
    kept = {
        "image": {name: values["image"][name] for name in ("repository", "pullPolicy")},
        "operator": {name: values["operator"][name] for name in ("resources", "tolerations")},
    }
    (chart / "values.yaml").write_text(yaml.safe_dump(kept), encoding="utf-8")
    found, expected = rendered(chart=chart), rendered()
    assert OperatorSettings.from_environment(environment(found)) == OperatorSettings.from_environment(
        environment(expected)
    )
    for objects in (found, expected):
        del of_kind(objects, "Deployment")[0]["spec"]["template"]["spec"]["containers"][0]["env"]
    assert found == expected


@needs_helm
def test_the_operator_cannot_read_secrets_if_passwords_are_off() -> None:
    (role,) = of_kind(rendered("--set=brokers.passwords=false"), "ClusterRole")
    assert [rule["verbs"] for rule in role["rules"] if "secrets" in rule["resources"]] == [["create"]]


@needs_helm
def test_prometheus_operator_resources_are_opt_in() -> None:
    kinds = {"PodMonitor", "PrometheusRule"}
    assert not kinds & {obj["kind"] for obj in rendered()}
    objects = rendered(
        "--set=monitoring.podMonitor=true,monitoring.namespace=monitoring,monitoring.alerts=true,monitoring.labels.release=stack"
    )
    (monitor, of_operators), (rule,) = (of_kind(objects, kind) for kind in sorted(kinds))
    assert monitor["metadata"]["labels"]["release"] == rule["metadata"]["labels"]["release"] == "stack"
    alerts = fast_yaml.load((CHART / "files" / "alerts.yaml").read_text(encoding="utf-8"))
    assert rule["spec"] == alerts, "Helm left the alerts' own templates alone"
    assert monitor["spec"]["selector"]["matchLabels"].items() <= blueprint_of_spec({}).selector().items()
    assert of_operators["spec"]["selector"] == of_kind(objects, "Deployment")[0]["spec"]["selector"]


@needs_helm
def test_grafana_finds_the_dashboard() -> None:
    (shown,) = (
        obj for obj in of_kind(rendered(), "ConfigMap") if "grafana_dashboard" in obj["metadata"]["labels"]
    )
    written = (CHART / "files" / "dashboard.json").read_text(encoding="utf-8")
    assert json.loads(shown["data"]["strandline.json"]) == json.loads(written)
    assert not of_kind(rendered("--set=monitoring.dashboard=false"), "ConfigMap")
    assert rendered("--set=monitoring=null") == rendered(), "values of an earlier release lack them"


@needs_helm
def test_pod_permissions_are_off_unless_a_value_sets_them() -> None:
    def permissions(*arguments: str) -> PodPermissions:
        return OperatorSettings.from_environment(environment(rendered(*arguments))).pod_permissions

    assert permissions() == permissions("--set", "brokers.podTemplate=null") == PodPermissions()
    for value, expected in (
        ("allowHostPath=true", PodPermissions(host_path=True)),
        ("allowPrivileged=true", PodPermissions(privileged=True)),
        ("allowRoot=true", PodPermissions(root=True)),
        ("allowedCapabilities={CHOWN,KILL}", PodPermissions(capabilities=("CHOWN", "KILL"))),
    ):
        assert permissions("--set", f"brokers.podTemplate.{value}") == expected


@needs_helm
def test_the_platform_can_assign_the_ids_of_all_pods() -> None:
    def ids(objects: list[Object]) -> list[int]:
        settings = OperatorSettings.from_environment(environment(objects))
        brokers = of_kind(children(blueprint_of_spec(settings=settings)), "StatefulSet")
        pods = [obj["spec"]["template"]["spec"] for obj in (*of_kind(objects, "Deployment"), *brokers)]
        assert all(pod["securityContext"]["runAsNonRoot"] for pod in pods)
        contexts = [part["securityContext"] for pod in pods for part in (pod, *pod["containers"])]
        return [
            found[key] for found in contexts for key in ("runAsUser", "runAsGroup", "fsGroup") if key in found
        ]

    assert ids(installed()) == [10001] * 5
    assert ids(rendered("--set=platformAssignsIds=true")) == []
    assert "needs fixed user" in helm("--set=platformAssignsIds=true,brokers.volumePermissions=true").stderr


@needs_helm
@pytest.mark.parametrize(("namespace", "kind"), [("", "ClusterRole"), ("shop", "Role")])
def test_only_a_value_grants_access_to_tls_routes_and_to_no_other_kind(namespace: str, kind: str) -> None:
    def grants(objects: list[Object]) -> list[tuple[str, list[str]]]:
        rules = [(obj["kind"], rule) for obj in objects for rule in obj.get("rules", ())]
        return [
            (role, rule["resources"])
            for role, rule in rules
            if "gateway.networking.k8s.io" in rule["apiGroups"]
        ]

    assert grants(installed()) == []
    objects = rendered(f"--set=brokers.tlsRoutes=true,watchNamespace={namespace}")
    assert grants(objects) == [(kind, ["tlsroutes"])]
    assert OperatorSettings.from_environment(environment(objects)).tls_routes


@needs_helm
def test_additional_variables_reach_the_operator_as_text() -> None:
    reference = {"name": "C", "valueFrom": {"secretKeyRef": {"name": "proxy", "key": "url"}}}
    variables = [{"name": "A", "value": 31536000}, {"name": "B", "value": 'a: "b"'}, reference]
    (deployment,) = of_kind(rendered("--set-json", f"operator.env={json.dumps(variables)}"), "Deployment")
    container = deployment["spec"]["template"]["spec"]["containers"][0]
    assert container["env"][-3:] == [{"name": "A", "value": "31536000"}, *variables[1:]]


@needs_helm
def test_labels_are_valid_with_build_metadata_in_the_versions(tmp_path: Path) -> None:
    chart = shutil.copytree(CHART, tmp_path / "chart")
    version = f"0.2.0+{'a' * 45}.{'b' * 20}"  # The chart's label is cut at the dot.
    metadata = fast_yaml.load((chart / "Chart.yaml").read_text())
    (chart / "Chart.yaml").write_text(yaml.safe_dump(metadata | {"version": version, "appVersion": version}))
    for obj in rendered(chart=chart):
        for value in obj["metadata"]["labels"].values():
            assert re.fullmatch(r"[A-Za-z0-9]([-\w.]{0,61}[A-Za-z0-9])?", value)


@needs_helm
@pytest.mark.parametrize(
    ("value", "operator_wave"),
    [
        ("watchNamespace=shop,userNamespaces={apps}", -1),
        ("operator.env[0].name=TZ,operator.env[0].value=UTC", -1),
        ("imagePullSecrets={registry}", 0),
        ("operator.env[0].name=TZ,operator.env[0].valueFrom.configMapKeyRef.name=zone", 0),
    ],
)
def test_argo_cd_deletes_the_operator_after_a_cluster_and_before_its_permissions(
    value, operator_wave
) -> None:
    waves: dict[str, set[int]] = {}
    for obj in rendered("--include-crds", f"--set=exampleCluster.enabled=true,{value}"):
        wave = obj["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-wave", "0")
        waves.setdefault(obj["kind"], set()).add(int(wave))
    assert (waves["Deployment"], waves["Cluster"]) == ({operator_wave}, {0})
    needed = (
        "CustomResourceDefinition",
        "ServiceAccount",
        "Role",
        "RoleBinding",
        "ClusterRole",
        "ClusterRoleBinding",
    )
    assert all(waves[kind] == {-2} for kind in needed)


@needs_helm
def test_the_flow_schema_is_optional_and_matches_only_the_named_accounts() -> None:
    assert not of_kind(installed(), "FlowSchema")
    objects = rendered(
        "--set", "flowSchema.enabled=true,flowSchema.brokerAccounts={kafka/demo-broker,shop/*}"
    )
    (schema,), (level,) = of_kind(objects, "FlowSchema"), of_kind(objects, "PriorityLevelConfiguration")
    assert schema["spec"]["priorityLevelConfiguration"]["name"] == level["metadata"]["name"]
    assert [subject["serviceAccount"] for subject in schema["spec"]["rules"][0]["subjects"]] == [
        {"namespace": "strandline-system", "name": "strandline-operator"},
        {"namespace": "kafka", "name": "demo-broker"},
        {"namespace": "shop", "name": "*"},
    ]
    assert "brokerAccounts" in helm("--set", "flowSchema.brokerAccounts={demo-broker}").stderr
