"""Decides whether the brokers' pod template is kept or generated again. It makes no requests.

**Upgrading the operator must not restart brokers.** Brokers restart when their pod template changes, and a new version
of the operator may generate a different template from the same spec. An annotation of the StatefulSet therefore records
the inputs from which its template was built (`Origin`). The operator compares them with the current inputs:

| what has changed | the pod template and the broker configuration |
|---|---|
| a field of the spec that affects pods (not `replicas`, for example) | are generated again |
| an operator setting that affects pods | are generated again |
| only the operator's version, with `upgradePolicy: WithOperator` | are generated again |
| only the operator's version, otherwise | are copied from the existing objects (`Keep`) |

A template without the pod's address also counts as a change of the version, because only earlier versions write one.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

from strandline_cluster.model import Cluster, Object
from strandline_operator.kubernetes.names import POD_ADDRESS_VARIABLE, checksum
from strandline_operator.kubernetes.observed import Observed
from strandline_operator.kubernetes.settings import OperatorSettings, settings_digest

# StatefulSet annotation with the inputs of its pod template; see `Origin`.
ANNOTATION_ORIGIN: Final = "strandline.io/built-from"
# `kubectl rollout restart` owns this annotation, so the operator does not apply it.
_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"
# Fields of a Cluster's spec that affect neither the pod template nor the broker configuration.
NOT_IN_PODS: Final = frozenset(
    {
        "replicas",
        "rebalance",
        "suspended",
        "cordonedBrokers",
        "drainedBrokers",
        "config",
        "kafkaAdmin",
        "retentionGracePeriod",
        "deletionPolicy",
        "networkPolicy",
        "storage",
        "bootstrap",
        "tenants",
        "certificateAuthority",
    }
)
# Fields of a listener that affect only its Services and routes, and that are left out of the digest in `Origin.spec`.
# Do not add a field that a released version already includes in that digest. The digests of existing Clusters would
# change, and the operator would take that for a change of their spec.
_LISTENER_FIELDS_NOT_IN_PODS: Final = frozenset(
    {
        "serviceAnnotations",
        "bootstrapServiceAnnotations",
        "brokerServiceAnnotations",
        "loadBalancerClass",
        "loadBalancerSourceRanges",
        "bootstrapHost",
        "parentRefs",
    }
)
# The values of `Origin.cause`.
_BY_OPERATOR = "operator"
_BY_CLUSTER = "cluster"


@dataclass(frozen=True, slots=True)
class Origin:
    """The inputs from which a pod template was built: the spec, the operator's settings and the operator's version.

    It is stored in the StatefulSet's `ANNOTATION_ORIGIN` as the fields below, separated by spaces. An empty `image` is
    written as a dash. The module docstring explains how the operator uses it.
    """

    generation: int
    """The Cluster's generation, which increases with every change. Older versions recorded it instead of `spec`."""
    settings: str
    """A digest of the `OperatorSettings` that affect pods."""
    operator: str
    """A digest of the operator's image."""
    cause: str = _BY_CLUSTER
    """What last changed the template: the Cluster's spec (`_BY_CLUSTER`), or the operator or its settings
    (`_BY_OPERATOR`).
    """
    image: str = ""
    """The last image with which all brokers were ready. A Cluster returns to it when `spec.image` is removed."""
    spec: str = ""
    """A digest of the Cluster's fields that affect pods, or empty if an older version wrote the annotation."""

    def __str__(self) -> str:
        text = f"{self.generation} {self.settings} {self.operator} {self.cause} {self.image or '-'}"
        return f"{text} {self.spec}" if self.spec else text

    @classmethod
    def parse(cls, text: str) -> Origin | None:
        """Parse the annotation. Returns None if it is missing or malformed."""
        parts = text.split()
        if len(parts) not in (5, 6) or not parts[0].isdigit():
            return None
        generation, settings, operator, cause, image = parts[:5]
        spec = parts[5] if len(parts) == 6 else ""
        return cls(int(generation), settings, operator, cause, "" if image == "-" else image, spec)

    def same_cluster(self, other: Origin) -> bool:
        """Return whether the fields of the spec that affect pods are the same in both origins.

        An annotation from an older version has no digest of these fields, so any edit of the spec then counts as a
        change.
        """
        if self.spec and other.spec:
            return self.spec == other.spec
        return self.generation == other.generation


def changed_by_operator(stateful_set: Object) -> bool:
    """Return whether the last template change came from the operator or its values rather than from the Cluster.

    Such a change reaches many Clusters at the same time, so `OperatorSettings.clusters_at_once` limits their restarts.
    """
    origin = Origin.parse((stateful_set["metadata"].get("annotations") or {}).get(ANNOTATION_ORIGIN, ""))
    return origin is not None and origin.cause == _BY_OPERATOR


@dataclass(frozen=True, slots=True)
class Keep:
    """Reuse the existing pod template and ConfigMap data, because only the operator's version has changed."""

    template: dict[str, Any]
    config: dict[str, str]


class Cause(Enum):
    """Why a pod template is generated."""

    SPEC = auto()
    """The Cluster has no StatefulSet, or a field that affects its pods has changed."""
    OPERATOR = auto()
    """The operator's settings have changed, or its version has and the Cluster follows it."""
    REPEAT = auto()
    """No input has changed, or the objects that should be kept are gone."""


@dataclass(frozen=True, slots=True)
class Generate:
    """Build the pod template and the broker configuration from the spec."""

    cause: Cause


def current_origin(cluster: Cluster, settings: OperatorSettings) -> Origin:
    """Return the origin of a pod template that is generated now."""
    return Origin(
        cluster.meta.generation,
        settings_digest(settings),
        checksum(settings.image),
        spec=checksum(_pod_fields(cluster.spec)),
    )


def recorded_origin(observed: Observed, cluster: Cluster, current: Origin) -> Origin | None:
    """Return the StatefulSet's origin, or None without one. It is inferred if an older operator wrote no annotation."""
    if observed.stateful_set is None:
        return None
    annotations = observed.stateful_set["metadata"].get("annotations") or {}
    recorded = Origin.parse(annotations.get(ANNOTATION_ORIGIN, ""))
    if recorded is not None:
        return recorded
    observed_generation: int = max(0, cluster.status.get("observedGeneration") or 0)  # The default is -1.
    # "-" equals no digest, so the template counts as that of another operator version.
    return Origin(observed_generation, current.settings, operator="-")


def decide_template(
    observed: Observed, recorded: Origin | None, current: Origin, *, follows_operator: bool
) -> Keep | Generate:
    """Apply the table in the module's docstring."""
    if recorded is None or not recorded.same_cluster(current):
        return Generate(Cause.SPEC)
    # Only an earlier operator writes a template without this variable. That operator may have had the same tag.
    is_earlier_template = not observed.has_variable(POD_ADDRESS_VARIABLE)
    has_operator_changed = recorded.operator != current.operator or is_earlier_template
    if recorded.settings != current.settings or (has_operator_changed and follows_operator):
        return Generate(Cause.OPERATOR)
    if has_operator_changed and observed.config_map is not None:
        return Keep(_without_restart_time(observed.template), observed.config_map.get("data") or {})
    return Generate(Cause.REPEAT)


def next_origin(decision: Keep | Generate, recorded: Origin | None, current: Origin, image: str) -> Origin:
    """Return the origin to record after a decision. `image` is the last image with which all brokers were ready."""
    if recorded is None or decision == Generate(Cause.SPEC):
        return replace(current, image=image)
    if decision == Generate(Cause.OPERATOR):
        return replace(current, generation=recorded.generation, cause=_BY_OPERATOR, image=image)
    return replace(recorded, spec=current.spec, image=image)


def _without_restart_time(template: Mapping[str, Any]) -> dict[str, Any]:
    metadata = template.get("metadata") or {}
    annotations = {
        key: text for key, text in (metadata.get("annotations") or {}).items() if key != _RESTARTED_AT
    }
    return {**template, "metadata": {"labels": metadata.get("labels") or {}, "annotations": annotations}}


def _pod_fields(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a Cluster's spec that affects the pod template or the broker configuration."""
    pod_fields = {key: value for key, value in spec.items() if key not in NOT_IN_PODS}
    if pod_fields.get("listeners"):
        pod_fields["listeners"] = [_pod_fields_of_listener(entry) for entry in pod_fields["listeners"]]
    return pod_fields


def _pod_fields_of_listener(entry: Mapping[str, Any]) -> dict[str, Any]:
    pod_fields = {key: value for key, value in entry.items() if key not in _LISTENER_FIELDS_NOT_IN_PODS}
    if pod_fields.get("tls"):
        # Pods mount the same Secret, whichever issuer fills it.
        pod_fields["tls"] = {key: value for key, value in pod_fields["tls"].items() if key != "issuer"}
    return pod_fields
