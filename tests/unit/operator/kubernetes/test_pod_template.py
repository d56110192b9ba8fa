"""`Cluster.spec.pod`: what is merged, what is ignored and what is rejected."""

import copy
from dataclasses import replace

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec, cluster_of
from tests.harness.operator.kubernetes.full_pod import FULL_POD

from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR
from strandline_operator.kubernetes.addresses import disallowed_rack_key
from strandline_operator.kubernetes.blueprint import blueprint_of
from strandline_operator.kubernetes.objects import broker_settings, children, merged_template, network_policy
from strandline_operator.kubernetes.plan import key_of
from strandline_operator.kubernetes.settings import OperatorSettings

PERMISSIONS = {
    "allowHostPath": {"allow_host_path": True},
    "allowPrivileged": {"allow_privileged": True},
    "allowRoot": {"allow_root": True},
    "allowedCapabilities": {"allowed_capabilities": ("NET_ADMIN",)},
}
EVERYTHING = {name: value for one in PERMISSIONS.values() for name, value in one.items()}


def merged(pod, **settings):
    return merged_template(blueprint_of_spec({"pod": pod}, settings=replace(SETTINGS, **settings)))


def container(**fields):
    return {"name": "extra", "image": "example.org/extra:1", **fields}


def in_added_containers(**fields):
    return [{field: [container(**fields)]} for field in ("sidecars", "initContainers")]


def in_containers(**context):
    return [{"containerSecurityContext": context}, *in_added_containers(securityContext=context)]


def everywhere(**context):
    return [{"securityContext": context}, *in_containers(**context)]


def names(items):
    return [one["name"] for one in items]


def test_every_field_reaches_the_pod_after_the_operators_own():
    pod = copy.deepcopy(FULL_POD)
    template, ignored, rejected = merged(pod, volume_permissions=True, image_pull_secrets=("chart",))
    assert (ignored, rejected, pod) == ((), (), FULL_POD)
    spec = template["spec"]
    broker, sidecar = spec["containers"]
    assert (broker["name"], sidecar["name"]) == ("broker", "exporter")
    assert template["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"] == "broker"
    assert names(spec["initContainers"]) == ["volume-permissions", "prepare", "proxy"]
    assert "2000, 3000)" in spec["initContainers"][0]["command"][-1]
    assert broker["env"][-2:] == pod["env"]
    assert broker["volumeMounts"][-1:] == pod["volumeMounts"]
    assert broker["securityContext"]["seLinuxOptions"] == {"level": "s0:c1,c2"}
    assert spec["volumes"][-1:] == pod["volumes"]
    assert spec["securityContext"].items() >= {"runAsNonRoot": True, **pod["securityContext"]}.items()
    assert names(spec["imagePullSecrets"]) == ["chart", "registry"]
    own, added = spec["topologySpreadConstraints"]
    assert added == {**pod["topologySpreadConstraints"][0], "labelSelector": own["labelSelector"]}
    assert sidecar["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
    }


def test_monitoring_reaches_the_ports_of_sidecars():
    rules = network_policy(blueprint_of_spec({"pod": FULL_POD}))["spec"]["ingress"]
    assert [port["port"] for port in rules[1]["ports"]] == [10092, 9404]


UNSAFE = {
    "allowHostPath": [{"volumes": [{"name": "node", "hostPath": {"path": "/mnt"}}]}],
    "allowRoot": [
        *everywhere(runAsUser=0),
        *everywhere(runAsGroup=0),
        *everywhere(runAsNonRoot=False),
        {"securityContext": {"fsGroup": 0}},
        {"securityContext": {"supplementalGroups": [5, 0]}},
    ],
    "allowedCapabilities": [
        *in_containers(capabilities={"add": ["NET_ADMIN"]}),
        *in_containers(capabilities={"add": ["cap_net_admin"]}),
    ],
    "allowPrivileged": [
        *in_containers(privileged=True),
        *in_containers(allowPrivilegeEscalation=True),
        *in_containers(procMount="Unmasked"),
        *everywhere(seccompProfile={"type": "Unconfined"}),
        *everywhere(appArmorProfile={"type": "Unconfined"}),
        *everywhere(seLinuxOptions={"type": "spc_t"}),
        *everywhere(seLinuxOptions={"user": "system_u"}),
        *in_added_containers(ports=[{"containerPort": 8080, "hostPort": 8080}]),
        *in_added_containers(livenessProbe={"httpGet": {"host": "example.org", "port": 80}}),
        *in_added_containers(lifecycle={"preStop": {"tcpSocket": {"host": "example.org", "port": 80}}}),
        *in_added_containers(
            volumeMounts=[{"name": "tmp", "mountPath": "/t", "mountPropagation": "Bidirectional"}]
        ),
        {"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}},
        {"annotations": {"container.apparmor.security.beta.kubernetes.io/broker": "unconfined"}},
    ],
}


@pytest.mark.parametrize(("value", "pod"), [(value, pod) for value, pods in UNSAFE.items() for pod in pods])
def test_an_unsafe_field_needs_its_own_chart_value(value, pod):
    others = {name: on for name, on in EVERYTHING.items() if name not in PERMISSIONS[value]}
    for settings in ({}, others):
        template, _, (message,) = merged(pod, **settings)
        assert f"brokers.podTemplate.{value}" in message
        assert template == merged({}).template
    assert not merged(pod, **PERMISSIONS[value]).rejected


@pytest.mark.parametrize(
    "pod",
    [
        *everywhere(runAsUser="0"),
        *everywhere(runAsUser=False),
        *everywhere(runAsUser=0.0),
        *everywhere(runAsUser=2**32),
        *everywhere(runAsNonRoot="false"),
        *everywhere(windowsOptions={"hostProcess": True}),
        *everywhere(seccompProfile="Unconfined"),
        *in_containers(privileged="true"),
        *in_containers(Privileged=True),
        *in_containers(capabilities={"add": "NET_ADMIN"}),
        *in_containers(capabilities={"add": ["ALL"]}),
        *in_added_containers(volumeDevices=[{"name": "data", "devicePath": "/dev/x"}]),
        *in_added_containers(ports=[{"containerPort": "8080"}]),
        *in_added_containers(ports=[{"containerPort": 9091}]),
        *in_added_containers(ports=[{"containerPort": 8080, "name": "http"}]),
        *in_added_containers(volumeMounts=[{"name": "undefined", "mountPath": "/x"}]),
        *in_added_containers(volumeMounts=[None]),
        *({"volumes": [{"name": "v", kind: {}}]} for kind in ("nfs", "gitRepo", "flexVolume", "hostpath")),
        {"sidecars": [container()], "initContainers": [container()]},
    ],
)
def test_unknown_mistyped_and_conflicting_fields_are_always_rejected(pod):
    assert merged(pod, **EVERYTHING).rejected


def test_allowed_privileges_give_a_container_that_can_start():
    pod = {"sidecars": [container(securityContext={"runAsUser": 0, "privileged": True, "procMount": None})]}
    broker, sidecar = merged(pod, **EVERYTHING).template["spec"]["containers"]
    assert (
        sidecar["securityContext"].items()
        >= {"runAsNonRoot": False, "allowPrivilegeEscalation": True}.items()
    )
    assert broker == merged({}).template["spec"]["containers"][0]


@pytest.mark.parametrize(
    ("pod", "named"),
    [
        *(
            ({"env": [{"name": name, "value": "1"}]}, f"env[{name}]")
            for name in (
                "STRANDLINE_BROKER_ID",
                "STRANDLINE_FLUSH",
                "POD_NAME",
                "KUBERNETES_SERVICE_HOST",
                "PATH",
            )
        ),
        ({"env": [{"name": "PYTHONPATH", "value": "/mnt"}]}, "env[PYTHONPATH]"),
        ({"volumes": [{"name": "config", "emptyDir": {}}]}, "volumes[config]"),
        ({"volumes": [{"name": "data", "emptyDir": {}}]}, "volumes[data]"),
        ({"volumeMounts": [{"name": "inter-broker", "mountPath": "/mnt"}]}, "volumeMounts[inter-broker]"),
        ({"sidecars": [container(name="broker")]}, "sidecars[broker]"),
        ({"containerSecurityContext": {"readOnlyRootFilesystem": False}}, "readOnlyRootFilesystem"),
        ({"containerSecurityContext": {"privileged": True}}, "privileged"),
        ({"labels": {"strandline.io/cluster": "other"}}, "labels[strandline.io/cluster]"),
        ({"annotations": {"strandline.io/placement": "{}"}}, "annotations[strandline.io/placement]"),
    ],
)
def test_the_operators_fields_win_and_the_others_are_named(pod, named):
    template, (message,), _ = merged(pod, **EVERYTHING)
    assert named in message
    assert template == merged({}).template


@pytest.mark.parametrize(
    "path",
    ["/", "/etc", "/etc/strandline/config/broker.yaml", "//var/lib/strandline/", "mnt/../opt", "/var/run"],
)
def test_a_mount_cannot_hide_the_brokers_files(path):
    pod = {"volumes": [{"name": "v", "emptyDir": {}}], "volumeMounts": [{"name": "v", "mountPath": path}]}
    template, ignored, _ = merged(pod)
    assert len(ignored) == 1
    assert template["spec"]["containers"] == merged({}).template["spec"]["containers"]


def test_a_sidecar_gets_no_write_access_no_broker_secret_and_no_readiness_probe():
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("data", "inter-broker", "tmp")]
    probe = {"tcpSocket": {"port": 8080}}
    template, ignored, _ = merged({"sidecars": [container(volumeMounts=mounts, readinessProbe=probe)]})
    sidecar = template["spec"]["containers"][1]
    assert sidecar["volumeMounts"] == [{**mounts[0], "readOnly": True}, mounts[2]]
    assert "readinessProbe" not in sidecar
    assert len(ignored) == 3


def observed_after(spec):
    return {key_of(obj): obj for obj in children(blueprint_of(cluster_of(spec), "shop", SETTINGS, {}, []))}


def test_a_spread_constraint_does_not_make_its_label_a_rack():
    constraint = {"topologyKey": "example.org/private", "whenUnsatisfiable": "ScheduleAnyway", "maxSkew": 1}
    observed = observed_after({"pod": {"topologySpreadConstraints": [constraint]}})
    later = cluster_of({"rack": {"topologyKey": "example.org/private"}})
    assert disallowed_rack_key(blueprint_of(later, "shop", SETTINGS, observed, []))


def test_an_upgrade_that_grants_permissions_keeps_the_pod_template():
    upgraded = replace(SETTINGS, image="example.org/strandline:2.0.0", **EVERYTHING)
    assert blueprint_of(cluster_of({}), "shop", upgraded, observed_after({}), []).retained is not None


def test_unset_permissions_mean_no():
    unset = {f"STRANDLINE_OPERATOR_{name.upper()}": "" for name in EVERYTHING}
    assert OperatorSettings.from_environment(unset).pod_permissions == SETTINGS.pod_permissions
    given = {"STRANDLINE_OPERATOR_ALLOW_ROOT": "true", "STRANDLINE_OPERATOR_ALLOW_PRIVILEGED": "false"}
    assert OperatorSettings.from_environment(given).pod_permissions == replace(
        SETTINGS.pod_permissions, root=True
    )


def test_follower_reads_select_replicas_by_rack():
    rack = {"topologyKey": "topology.kubernetes.io/zone"}
    assert "replica_selector_class" not in broker_settings(blueprint_of_spec({"rack": rack}))
    settings = broker_settings(blueprint_of_spec({"rack": {**rack, "followerReads": True}}))
    assert settings["replica_selector_class"] == RACK_AWARE_REPLICA_SELECTOR
