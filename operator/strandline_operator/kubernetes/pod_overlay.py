"""Merges a user's `Cluster.spec.pod` into the pod template that the operator builds for the brokers.

`spec.pod` is called the *overlay* here. It lets a user add scheduling rules, labels, environment variables, volumes and
containers to the brokers' pods, but it must not break the broker. `merge_overlay` does no I/O, and has three steps:

1. `pod_security` checks that the overlay requests no privilege that the installation forbids.
2. `_conflicts` checks that the result would be a valid pod.
3. `_Merger` adds the overlay to a copy of the template. In each list, the operator's entries come first.

If step 1 or 2 finds a problem, the whole overlay is *rejected*, and none of it reaches the template. In step 3, an
entry that would replace something of the operator's is *ignored*, and the rest still applies. For example, a mount at
/etc/strandline is ignored, whereas a privileged sidecar is rejected. The result has a message for each case, which the
operator reports in the Cluster's status.
"""

import copy
import posixpath
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

from strandline_operator.kubernetes.addresses import ANNOTATION_PLACEMENT
from strandline_operator.kubernetes.names import CONTAINER, DATA_VOLUME, PERMISSIONS_CONTAINER, TMP_VOLUME
from strandline_operator.kubernetes.pod_security import PodPermissions, capability_name, violations

Fields = dict[str, Any]

# The operator sets none of these fields, so they are copied from the overlay as they are.
_SCHEDULING_FIELDS: Final = ("nodeSelector", "tolerations", "affinity", "priorityClassName")
# These variables choose the broker's settings, its API server and the code that it runs.
_RESERVED_PREFIXES: Final = ("STRANDLINE_", "KUBERNETES_", "PYTHON", "LD_")
_RESERVED_VARIABLES: Final = ("KUBECONFIG", "PATH")
# A mount at, above or below these paths could replace the broker's settings, credentials, data or code.
_RESERVED_PATHS: Final = (
    "/etc/strandline",
    "/var/lib/strandline",
    "/var/run/secrets/kubernetes.io",
    "/run/secrets/kubernetes.io",
    "/opt/strandline",
    "/etc/ld.so.preload",
    "/tmp",  # noqa: S108 - a volume of the pod
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/dev",
    "/proc",
    "/sys",
)


class MergedTemplate(NamedTuple):
    """The result of `merge_overlay`."""

    template: Fields
    ignored: tuple[str, ...] = ()
    """A message for each entry of `spec.pod` that was left out of `template`."""
    rejected: tuple[str, ...] = ()
    """A message for each reason to reject `spec.pod`. If there is any, `template` is the operator's unchanged template."""


def merge_overlay(base: Fields, pod: Mapping[str, Any], permissions: PodPermissions) -> MergedTemplate:
    """Return the operator's template `base` with `spec.pod` merged into it. The arguments are not changed."""
    overlay = _without_nulls(dict(pod))
    rejected = violations(overlay, permissions)
    if not rejected:
        # This check relies on the types and the required fields that `violations` has verified.
        rejected = list(_conflicts(base["spec"], overlay))
    if rejected:
        return MergedTemplate(base, rejected=tuple(rejected))
    merger = _Merger(copy.deepcopy(base), overlay)
    merger.merge()
    return MergedTemplate(merger.template, ignored=tuple(merger.ignored))


def _without_nulls(value: Any) -> Any:
    """Return a deep copy without null fields. Kubernetes treats them as unset."""
    if isinstance(value, dict):
        return {name: _without_nulls(item) for name, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item) for item in value]
    return value


def _conflicts(spec: Fields, overlay: Fields) -> Iterator[str]:
    """Yield a message for each duplicate container name, unknown volume, and port that the broker already uses.

    Without this check, such a mistake would show only when a pod is replaced, after its broker has already been
    stopped.
    """
    name_counts: Counter[str] = Counter()
    # Each container is paired with the prefix for its messages. The mounts of the broker's container are at the top
    # level of the overlay, so the overlay itself stands for that container.
    containers = [("", overlay)]
    for field in ("initContainers", "sidecars"):
        for container in overlay.get(field, ()):
            name_counts[container["name"]] += 1
            containers.append((f"{field}[{container['name']}].", container))
    for name, count in name_counts.items():
        if count > 1:
            yield f"{count} containers are named {name}"

    volumes = [*spec["volumes"], *overlay.get("volumes", ())]
    volume_names = {DATA_VOLUME} | {volume["name"] for volume in volumes}
    broker_ports: set[str | int] = set()  # both names and numbers
    for port in spec["containers"][0]["ports"]:
        broker_ports.update((port["name"], port["containerPort"]))
    for prefix, container in containers:
        for mount in container.get("volumeMounts", ()):
            if mount["name"] not in volume_names:
                yield f"{prefix}volumeMounts[{mount['name']}] has no entry in volumes"
        for port in container.get("ports", ()):
            for name_or_number in (port.get("name"), port["containerPort"]):
                if name_or_number in broker_ports:
                    yield f"{prefix}ports has {name_or_number}, which is a port of the broker"


class _Merger:
    """Merges a validated overlay into `template`, and adds a message to `ignored` for each entry that it leaves out.

    It changes both arguments in place, so the caller passes copies. In the methods, *own* means set by the operator.
    """

    def __init__(self, template: Fields, overlay: Fields) -> None:
        self.template = template
        self.ignored: list[str] = []
        self._overlay = overlay
        self._spec: Fields = template["spec"]
        self._broker: Fields = self._spec["containers"][0]
        # The data volume comes from the StatefulSet's claim template, so it is not among the pod template's volumes.
        self._own_volumes = {DATA_VOLUME, *(volume["name"] for volume in self._spec["volumes"])}

    def merge(self) -> None:
        """Merge every field."""
        self._spec |= {name: self._overlay[name] for name in _SCHEDULING_FIELDS if self._overlay.get(name)}
        self._merge_spread()
        self._merge_metadata()
        self._merge_security_contexts()
        self._merge_environment()
        self._merge_volumes()
        self._merge_containers("initContainers", into="initContainers")
        self._merge_containers("sidecars", into="containers")
        for secret in self._overlay.get("imagePullSecrets", ()):
            pull_secrets = self._spec.setdefault("imagePullSecrets", [])
            if secret not in pull_secrets:
                pull_secrets.append(secret)

    def _ignore(self, path: str, reason: str = "the operator sets it") -> None:
        self.ignored.append(f"{path} ({reason})")

    def _merge_spread(self) -> None:
        """Add the user's topology spread constraints. One without a label selector gets the selector of the brokers."""
        constraints = self._spec["topologySpreadConstraints"]
        own_keys = {
            (constraint["topologyKey"], constraint["whenUnsatisfiable"]) for constraint in constraints
        }
        for constraint in self._overlay.get("topologySpreadConstraints", ()):
            if (constraint["topologyKey"], constraint["whenUnsatisfiable"]) in own_keys:
                self._ignore(f"topologySpreadConstraints[{constraint['topologyKey']}]")
            else:
                default_selector = copy.deepcopy(constraints[0]["labelSelector"])
                constraints.append({"labelSelector": default_selector, **constraint})

    def _merge_metadata(self) -> None:
        """Add the user's labels and annotations, except the placement annotation, which the operator writes per pod."""
        metadata = self.template["metadata"]
        for field in ("labels", "annotations"):
            own, wanted = metadata[field], self._overlay.get(field, {})
            for name, value in list(wanted.items()):
                replaces_own_value = name in own and own[name] != value
                if name == ANNOTATION_PLACEMENT or replaces_own_value:
                    self._ignore(f"{field}[{name}]")
                    del wanted[name]
            metadata[field] = wanted | own

    def _merge_security_contexts(self) -> None:
        # The operator's values for the pod are only defaults, which the overlay may replace. Its restrictions for the
        # broker's container are fixed, so there the overlay can only add fields.
        self._spec["securityContext"] |= _with_root_enabled(self._overlay.get("securityContext", {}))
        context = self._broker["securityContext"]
        fixed = {"privileged": False, **context}
        for name, value in _with_root_enabled(self._overlay.get("containerSecurityContext", {})).items():
            if name not in fixed:
                context[name] = value
            elif value != fixed[name]:
                self._ignore(f"containerSecurityContext.{name}")

    def _merge_environment(self) -> None:
        own = {variable["name"] for variable in self._broker["env"]}.union(_RESERVED_VARIABLES)
        for variable in self._overlay.get("env", ()):
            name = variable["name"]
            # A name with an equals sign could bypass the other checks. A process reads the name "PATH=a" with the value
            # "b" as the variable PATH with the value "a=b".
            if name in own or name.startswith(_RESERVED_PREFIXES) or "=" in name:
                advice = "; use spec.brokerConfig" if name.startswith("STRANDLINE_") else ""
                self._ignore(f"env[{name}]", f"reserved{advice}")
            else:
                self._broker["env"].append(variable)

    def _merge_volumes(self) -> None:
        for volume in self._overlay.get("volumes", ()):
            if volume["name"] in self._own_volumes:
                self._ignore(f"volumes[{volume['name']}]", "the operator has a volume of this name")
            else:
                self._spec["volumes"].append(volume)
        for mount in self._overlay.get("volumeMounts", ()):
            path = f"volumeMounts[{mount['name']}]"
            if mount["name"] in self._own_volumes:
                self._ignore(path, "the volume is the operator's")
                continue
            reserved = _overlapping_path(mount["mountPath"])
            if reserved:
                self._ignore(path, f"the broker uses {reserved}")
            else:
                self._broker["volumeMounts"].append(mount)

    def _merge_containers(self, field: str, *, into: str) -> None:
        """Append the containers in the overlay's `field` to the list `into` of the pod's spec."""
        for container in self._overlay.get(field, ()):
            path = f"{field}[{container['name']}]"
            if container["name"] in (CONTAINER, PERMISSIONS_CONTAINER):
                self._ignore(path, "the operator has a container of this name")
                continue
            if "readinessProbe" in container:
                del container["readinessProbe"]
                self._ignore(f"{path}.readinessProbe", "the broker determines the pod's readiness")
            if "volumeMounts" in container:
                container["volumeMounts"] = list(self._allowed_mounts(container["volumeMounts"], path))
            container["securityContext"] = _with_restricted_defaults(container.get("securityContext", {}))
            self._spec.setdefault(into, []).append(container)

    def _allowed_mounts(self, mounts: list[Fields], container_path: str) -> Iterator[Fields]:
        """Yield an added container's mounts. Of the operator's volumes it may share `tmp` and read `data`."""
        for mount in mounts:
            name = mount["name"]
            path = f"{container_path}.volumeMounts[{name}]"
            if name == DATA_VOLUME and not mount.get("readOnly"):
                self._ignore(f"write access of {path}", "only the broker writes to its volume")
                yield {**mount, "readOnly": True}
            elif name in self._own_volumes - {DATA_VOLUME, TMP_VOLUME}:
                self._ignore(path, "the volume is the operator's")
            else:
                yield mount


def _overlapping_path(mount_path: str) -> str:
    """Return the reserved path that a mount would hide or change, or an empty string."""
    path = PurePosixPath(posixpath.normpath(f"/{mount_path.lstrip('/')}"))
    for reserved in _RESERVED_PATHS:
        if path.is_relative_to(reserved) or PurePosixPath(reserved).is_relative_to(path):
            return reserved
    return ""


def _with_root_enabled(context: Fields) -> Fields:
    """Return a security context that also turns off `runAsNonRoot` if it requests user 0.

    The operator's pods default to `runAsNonRoot`, under which the kubelet would not start that container.
    `pod_security` has already checked that the installation allows root.
    """
    return {"runAsNonRoot": False, **context} if context.get("runAsUser") == 0 else context


def _with_restricted_defaults(context: Fields) -> Fields:
    """Return an added container's context, without privilege escalation or capabilities unless it requests them."""
    added = context.get("capabilities", {}).get("add", [])
    capabilities = {"drop": ["ALL"]}
    if added:
        capabilities["add"] = [capability_name(name) for name in added]
    # Kubernetes does not accept `allowPrivilegeEscalation: false` for a privileged container or together with
    # SYS_ADMIN.
    escalates = context.get("privileged", False) or "SYS_ADMIN" in capabilities.get("add", ())
    return {
        "allowPrivilegeEscalation": escalates,
        **_with_root_enabled(context),
        "capabilities": capabilities,
    }
