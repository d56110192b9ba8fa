"""Checks `Cluster.spec.pod` for anything that gives a pod access to its node or more privileges.

The operator creates pods on behalf of users who may not be allowed to create pods themselves. Without this check, a
user who may edit a Cluster could take over a node through a privileged sidecar. `pod_overlay` therefore calls
`violations` before it merges anything.

The rules follow the "restricted" Pod Security Standard. They are an allow-list: a field that is not listed here is
rejected, including fields that a later Kubernetes version adds. Values that affect security must have their exact type,
so `"0"` is not a user id.

A *rule* is a function that takes a value and its path, and yields a `Violation` for each problem. The first half of
this module defines small rules and functions that combine them. The second half uses those to mirror the structure of a
pod, and ends with `_POD`. For example, this rule accepts a list of mappings whose only field is a `hostPort` of 0:

    _list(_object({"hostPort": _restricted(int, [0])}))

Some violations have a *waiver*, which is a value of the Helm chart with which an administrator allows them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.validation.schema import child_path

# The waivers, by their names under `brokers.podTemplate` in the chart's values.
_HOST_PATH: Final = "allowHostPath"
_PRIVILEGED: Final = "allowPrivileged"
_ROOT: Final = "allowRoot"
_CAPABILITIES: Final = "allowedCapabilities"
# The highest user or group id that Kubernetes accepts.
_MAX_ID: Final = 2**31 - 1
_SAFE_SYSCTLS: Final = (
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
)
_SAFE_SELINUX_TYPES: Final = ("", "container_t", "container_init_t", "container_kvm_t", "container_engine_t")
_SAFE_VOLUME_TYPES: Final = (
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "persistentVolumeClaim",
    "projected",
    "secret",
)
# Annotations that select a profile, as `appArmorProfile` and `seccompProfile` do.
_PROFILE_ANNOTATIONS: Final = (
    "container.apparmor.security.beta.kubernetes.io/",
    "container.seccomp.security.alpha.kubernetes.io/",
    "seccomp.security.alpha.kubernetes.io/",
)
# The prefixes of the values of those annotations that keep the container confined.
_CONFINED_PROFILES: Final = ("runtime/default", "docker/default", "localhost/")
_TYPE_NAMES: Final = {str: "a string", int: "a number without quotes", bool: "true or false without quotes"}


@dataclass(frozen=True, slots=True, kw_only=True)
class PodPermissions:
    """The waivers that an installation has granted in the chart's `brokers.podTemplate` values."""

    host_path: bool = False
    """Allows volumes that mount a path of the node."""
    privileged: bool = False
    """Allows privileged containers and the other restricted values, such as host ports and unconfined profiles."""
    root: bool = False
    """Allows the user or group 0."""
    capabilities: tuple[str, ...] = ()
    """The Linux capabilities that containers may add."""


class Violation(NamedTuple):
    """A field that is not allowed. `waiver` is the chart value that would allow it, if there is one."""

    path: str
    problem: str
    waiver: str = ""
    capability: str = ""
    """The requested capability, if the waiver is `allowedCapabilities`."""

    def is_waived(self, permissions: PodPermissions) -> bool:
        """Return whether the installation allows the field."""
        is_allowed_by_waiver = {
            _HOST_PATH: permissions.host_path,
            _PRIVILEGED: permissions.privileged,
            _ROOT: permissions.root,
            _CAPABILITIES: self.capability in map(capability_name, permissions.capabilities),
        }
        return is_allowed_by_waiver.get(self.waiver, False)

    def __str__(self) -> str:
        advice = f" (needs the chart value brokers.podTemplate.{self.waiver})" if self.waiver else ""
        return f"{self.path} {self.problem}{advice}"


Rule = Callable[[Any, str], Iterable[Violation]]


def violations(pod: Mapping[str, Any], permissions: PodPermissions) -> list[str]:
    """Return a message for each field of `spec.pod` that the installation does not allow."""
    all_violations: list[Violation] = []
    for name, rule in _POD.items():
        if name in pod:
            all_violations += rule(pod[name], name)
    return [str(violation) for violation in all_violations if not violation.is_waived(permissions)]


def capability_name(text: str) -> str:
    """Return a capability in Kubernetes' spelling. Container runtimes also accept lower case and a `CAP_` prefix."""
    return text.upper().removeprefix("CAP_")


def _unchecked(_value: Any, _path: str) -> Iterable[Violation]:
    """Accept a field that grants no privilege. The API server validates it."""
    return ()


def _typed(kind: type) -> Rule:
    """Return a rule that accepts every value of exactly this type."""

    def check(value: Any, path: str) -> Iterator[Violation]:
        if type(value) is not kind:  # isinstance would accept True as a number
            yield Violation(path, f"must be {_TYPE_NAMES[kind]}")

    return check


def _restricted(kind: type, safe: Iterable[Any], waiver: str = _PRIVILEGED) -> Rule:
    """Return a rule that accepts the `safe` values, and other values of the type only with the waiver."""

    def check(value: Any, path: str) -> Iterator[Violation]:
        if type(value) is not kind:
            yield from _typed(kind)(value, path)
        elif value not in safe:
            yield Violation(path, f"is {str(value).lower() if kind is bool else value}", waiver)

    return check


def _object(rules: Mapping[str, Rule], *, required: Iterable[str] = ()) -> Rule:
    """Return a rule for a mapping that may have only the fields in `rules`."""

    def check(value: Any, path: str) -> Iterator[Violation]:
        if not isinstance(value, dict):
            yield Violation(path, "must be a mapping")
            return
        for name in required:
            if name not in value:
                yield Violation(child_path(path, name), "is missing")
        for name, item in value.items():
            if name in rules:
                yield from rules[name](item, child_path(path, name))
            else:
                yield Violation(child_path(path, name), f"is not supported{did_you_mean(name, rules)}")

    return check


def _list(rule: Rule) -> Rule:
    """Return a rule that applies `rule` to each item of a list. A path shows the item's name, or else its index."""

    def check(value: Any, path: str) -> Iterator[Violation]:
        if not isinstance(value, list):
            yield Violation(path, "must be a list")
            return
        for index, item in enumerate(value):
            name = item.get("name") if isinstance(item, dict) else None
            yield from rule(item, f"{path}[{name or index}]")

    return check


def _unchecked_fields(*names: str) -> dict[str, Rule]:
    return dict.fromkeys(names, _unchecked)


def _user_or_group(value: Any, path: str) -> Iterator[Violation]:
    if type(value) is not int or not 0 <= value <= _MAX_ID:
        yield Violation(path, f"must be a number from 1 to {_MAX_ID} without quotes")
    elif value == 0:
        yield Violation(path, "is root", _ROOT)


def _added_capability(value: Any, path: str) -> Iterator[Violation]:
    if isinstance(value, str):
        yield Violation(path, f"is {value}", _CAPABILITIES, capability_name(value))
    else:
        yield Violation(path, "must be a string")


def _host_path(_value: Any, path: str) -> Iterator[Violation]:
    yield Violation(path, "mounts a path of the node", _HOST_PATH)


def _annotations(value: Mapping[str, str], path: str) -> Iterator[Violation]:
    for name, profile in value.items():
        selects_profile = name.startswith(_PROFILE_ANNOTATIONS)
        if selects_profile and profile and not profile.startswith(_CONFINED_PROFILES):
            yield Violation(child_path(path, name), f"is {profile}", _PRIVILEGED)


# The rules for the parts of a pod follow, from the innermost parts to `_POD`.
_STRING: Final = _typed(str)
_EMPTY_STRING: Final = _restricted(str, [""])
_PROFILE: Final = _object(
    {"type": _restricted(str, ["RuntimeDefault", "Localhost"]), "localhostProfile": _STRING},
    required=["type"],
)
# The fields that the security contexts of a pod and of a container have in common.
_SHARED_CONTEXT: Final[dict[str, Rule]] = {
    "runAsUser": _user_or_group,
    "runAsGroup": _user_or_group,
    "runAsNonRoot": _restricted(bool, [True], _ROOT),
    "seccompProfile": _PROFILE,
    "appArmorProfile": _PROFILE,
    "seLinuxOptions": _object(
        {
            "level": _STRING,
            "type": _restricted(str, _SAFE_SELINUX_TYPES),
            "user": _EMPTY_STRING,
            "role": _EMPTY_STRING,
        }
    ),
}
_POD_CONTEXT: Final = _object(
    {
        **_SHARED_CONTEXT,
        **_unchecked_fields("fsGroupChangePolicy", "supplementalGroupsPolicy", "seLinuxChangePolicy"),
        "fsGroup": _user_or_group,
        "supplementalGroups": _list(_user_or_group),
        "sysctls": _list(_object({"name": _restricted(str, _SAFE_SYSCTLS), "value": _STRING})),
    }
)
_CONTAINER_CONTEXT: Final = _object(
    {
        **_SHARED_CONTEXT,
        "privileged": _restricted(bool, [False]),
        "allowPrivilegeEscalation": _restricted(bool, [False]),
        "procMount": _restricted(str, ["Default"]),
        "readOnlyRootFilesystem": _typed(bool),
        "capabilities": _object({"add": _list(_added_capability), "drop": _list(_STRING)}),
    }
)
# The action of a probe or a lifecycle hook. The kubelet sends these requests from the node's network, so a `host` would
# let the user reach any address that the node can reach.
_HANDLER: Final[dict[str, Rule]] = {
    **_unchecked_fields("exec", "grpc", "sleep"),
    "httpGet": _object({**_unchecked_fields("path", "port", "scheme", "httpHeaders"), "host": _EMPTY_STRING}),
    "tcpSocket": _object({"port": _unchecked, "host": _EMPTY_STRING}),
}
_PROBE: Final = _object(
    _HANDLER
    | _unchecked_fields("initialDelaySeconds", "periodSeconds", "timeoutSeconds")
    | _unchecked_fields("successThreshold", "failureThreshold", "terminationGracePeriodSeconds")
)
_PORT: Final = _object(
    {
        "name": _STRING,
        "containerPort": _typed(int),
        "protocol": _STRING,
        "hostPort": _restricted(int, [0]),
        "hostIP": _EMPTY_STRING,
    },
    required=["containerPort"],
)
_MOUNT: Final = _object(
    {
        **dict.fromkeys(("name", "mountPath", "subPath", "subPathExpr"), _STRING),
        "readOnly": _typed(bool),
        "mountPropagation": _restricted(str, ["None"]),
    },
    required=["name", "mountPath"],
)
_VARIABLE: Final = _object({"name": _STRING, "value": _STRING, "valueFrom": _unchecked}, required=["name"])
_CONTAINER: Final[dict[str, Rule]] = {
    **_unchecked_fields("imagePullPolicy", "workingDir", "envFrom"),
    **_unchecked_fields("terminationMessagePath", "terminationMessagePolicy"),
    **dict.fromkeys(("name", "image"), _STRING),
    **dict.fromkeys(("command", "args"), _list(_STRING)),
    **dict.fromkeys(("startupProbe", "livenessProbe", "readinessProbe"), _PROBE),
    "lifecycle": _object(dict.fromkeys(("postStart", "preStop"), _object(_HANDLER))),
    "env": _list(_VARIABLE),
    "ports": _list(_PORT),
    "resources": _object(_unchecked_fields("requests", "limits")),
    "volumeMounts": _list(_MOUNT),
    "securityContext": _CONTAINER_CONTEXT,
}
_VOLUME: Final = _object(
    {"name": _STRING, "hostPath": _host_path, **_unchecked_fields(*_SAFE_VOLUME_TYPES)}, required=["name"]
)
# The CRD defines the other fields of `spec.pod` completely, and they grant no privilege.
_POD: Final[dict[str, Rule]] = {
    "annotations": _annotations,
    "securityContext": _POD_CONTEXT,
    "containerSecurityContext": _CONTAINER_CONTEXT,
    "env": _list(_VARIABLE),
    "volumeMounts": _list(_MOUNT),
    "volumes": _list(_VOLUME),
    "sidecars": _list(_object(_CONTAINER, required=["name", "image"])),
    "initContainers": _list(_object({**_CONTAINER, "restartPolicy": _STRING}, required=["name", "image"])),
}
