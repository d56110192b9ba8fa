"""The settings of an installation of the operator, which the Helm chart passes as environment variables."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any

from strandline_cluster.model.lease import ADDRESS_WAIT_S
from strandline_operator.kubernetes.names import checksum
from strandline_operator.kubernetes.pod_security import PodPermissions

ENVIRONMENT_PREFIX = "STRANDLINE_OPERATOR_"
_CERTIFICATE_LIFETIMES_S = range(120, 3650 * 86_400 + 1)
_PULL_POLICIES = ("Always", "IfNotPresent", "Never")
# Enough to start a broker, and small enough to schedule anywhere. Production installations should set their own.
_DEFAULT_RESOURCES = {"requests": {"cpu": "100m", "memory": "256Mi"}}
# Changing one of these settings must not restart brokers, so `settings_digest` leaves them out. The operator's image
# has its own digest in `Origin`.
_SETTINGS_NOT_IN_PODS = (
    "image",
    "table_image",
    "identity",
    "namespace",
    "own_namespace",
    "monitoring_namespace",
    "clusters_at_once",
    "tls_routes",
    "certificate_lifetime_s",
    "address_wait_s",
)
# These settings decide whether `spec.pod` is accepted. They never change an accepted template, so the digest leaves
# them out too.
_PERMISSION_SWITCHES = ("allow_host_path", "allow_privileged", "allow_root")
_PERMISSIONS = (*_PERMISSION_SWITCHES, "allowed_capabilities")


class SettingsError(ValueError):
    """An environment variable has an invalid value. The message names the variable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorSettings:
    """The settings of one installation of the operator. They are read once at startup, and apply to all Clusters."""

    image: str = "ghcr.io/strandline/strandline:0.8.0"
    """The image of both the operator and the brokers."""
    table_image: str = ""
    """The image of the pods that write Tables. If it is empty, they use `image` with `-iceberg` after its tag."""
    image_pull_policy: str = "IfNotPresent"
    image_pull_secrets: tuple[str, ...] = ()
    namespace: str = ""
    """The only namespace to watch, or empty for all."""
    own_namespace: str = "default"
    """The namespace of the operator's pods and Lease."""
    monitoring_namespace: str = ""
    """The namespace of Prometheus, which may reach the HTTP port of Clusters that do not say who may."""
    identity: str = "strandline-operator"
    cluster_domain: str = "cluster.local"
    """The DNS domain of Services."""
    resources: dict[str, Any] = field(default_factory=lambda: dict(_DEFAULT_RESOURCES))
    """The requests and limits of the containers that the operator creates. `spec.pod.resources` overrides the brokers'."""
    volume_permissions: bool = False
    """Adds a root init container that changes the owner of each volume, for storage that ignores fsGroup (hostPath)."""
    platform_assigns_ids: bool = False
    """Leaves the user, the group and fsGroup of pods unset, for a platform that chooses them itself, such as OpenShift."""
    network_policy: bool = True
    """Whether the operator creates NetworkPolicies for the pods that it runs."""
    tls_routes: bool = False
    """Whether the operator has permissions for TLSRoutes."""
    rack_keys: tuple[str, ...] = ("topology.kubernetes.io/*", "kubernetes.io/hostname")
    """The node labels that Clusters may use as racks."""
    clusters_at_once: int = 1
    """How many Clusters may restart brokers concurrently after the operator or its settings change."""
    certificate_lifetime_s: int = 365 * 86_400
    """The lifetime of the listener certificates that the operator issues."""
    address_wait_s: int = ADDRESS_WAIT_S
    """How long clients may resolve a replaced pod's name to its old address (`controller.brokers.new_addresses`)."""
    # The remaining fields make up `pod_permissions`.
    allow_host_path: bool = False
    allow_privileged: bool = False
    allow_root: bool = False
    allowed_capabilities: tuple[str, ...] = ()

    @property
    def pod_permissions(self) -> PodPermissions:
        """What `Cluster.spec.pod` may request beyond the restricted Pod Security Standard."""
        return PodPermissions(
            host_path=self.allow_host_path,
            privileged=self.allow_privileged,
            root=self.allow_root,
            capabilities=self.allowed_capabilities,
        )

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> OperatorSettings:
        """Read `STRANDLINE_OPERATOR_<FIELD>`. An unset or empty variable means the default. Raises SettingsError."""
        given = {
            name.removeprefix(ENVIRONMENT_PREFIX).lower(): text.strip()
            for name, text in environment.items()
            if name.startswith(ENVIRONMENT_PREFIX) and text.strip()
        }
        values: dict[str, Any] = {}
        for name, text in given.items():
            if name not in cls.__dataclass_fields__:
                raise SettingsError(f"{ENVIRONMENT_PREFIX}{name.upper()}: there is no such setting")
            values[name] = _parse_setting(name, text)
        if values.get("image_pull_policy", "Never") not in _PULL_POLICIES:
            raise SettingsError(
                f"{ENVIRONMENT_PREFIX}IMAGE_PULL_POLICY: {values['image_pull_policy']!r} is not one of "
                f"{', '.join(_PULL_POLICIES)}"
            )
        if values.get("platform_assigns_ids") and values.get("volume_permissions"):
            raise SettingsError(
                f"{ENVIRONMENT_PREFIX}VOLUME_PERMISSIONS needs fixed user and group ids; unset it, or unset "
                f"{ENVIRONMENT_PREFIX}PLATFORM_ASSIGNS_IDS"
            )
        return cls(**values)


def _parse_setting(name: str, text: str) -> Any:
    """Return the value of a field of `OperatorSettings`, given its environment variable. Raises SettingsError."""
    key = f"{ENVIRONMENT_PREFIX}{name.upper()}"
    if name in (
        "volume_permissions",
        "platform_assigns_ids",
        "network_policy",
        "tls_routes",
        *_PERMISSION_SWITCHES,
    ):
        if text.lower() not in ("true", "false"):
            raise SettingsError(f"{key}: {text!r} is neither true nor false")
        return text.lower() == "true"
    if name == "certificate_lifetime_s":
        if not (text.isascii() and text.isdigit() and int(text) in _CERTIFICATE_LIFETIMES_S):
            raise SettingsError(f"{key}: {text!r} is not a number of seconds between 120 and ten years")
        return int(text)
    if name == "address_wait_s":
        if not (text.isascii() and text.isdigit()):
            raise SettingsError(f"{key}: {text!r} is not a whole number of seconds, such as 60")
        return int(text)
    if name == "clusters_at_once":
        if not (text.isascii() and text.isdigit() and int(text) > 0):
            raise SettingsError(f"{key}: {text!r} is not a positive integer")
        return int(text)
    if name in ("image_pull_secrets", "rack_keys", "allowed_capabilities"):
        return tuple(part.strip() for part in text.split(",") if part.strip())
    if name == "resources":
        try:
            parsed = json.loads(text)
        except ValueError as error:
            raise SettingsError(f"{key}: not JSON: {error}") from error
        if not isinstance(parsed, dict):
            raise SettingsError(f"{key}: expected an object as in a container's `resources`")
        return parsed
    return text


def settings_digest(settings: OperatorSettings) -> str:
    """Return a digest of the non-default settings, so that a setting added by a later version does not change it."""
    default = OperatorSettings()
    given = {
        field.name: getattr(settings, field.name)
        for field in fields(settings)
        if field.name not in (*_SETTINGS_NOT_IN_PODS, *_PERMISSIONS)
    }
    return checksum({name: value for name, value in given.items() if value != getattr(default, name)})
