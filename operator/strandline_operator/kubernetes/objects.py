"""Builds the Kubernetes objects that run a Cluster's brokers.

Each function takes a `Blueprint`, which combines the Cluster's spec with the operator's settings, and returns plain
JSON values without any I/O. The operator compares the results with the stored objects (`plan`), and writes those that
differ.

`children` returns the objects in the order in which they are applied. The StatefulSet comes last, because its pods need
the ConfigMap, the Secret and the ServiceAccount.

- **ConfigMap**: the settings that all brokers share, without secrets. Per-broker values, such as the id, come from the
  pod's environment. Each configuration has its own ConfigMap (`config_maps`).
- **Services and TLSRoutes**: see `services`. `exposure` adapts them and the NetworkPolicy to the pods that run.
- **PodDisruptionBudget and NetworkPolicy**: limit how many brokers a node drain evicts, and who can reach each port.
- **Role**: a broker reads the cluster state in its namespace. It writes ISR changes, its Lease, and Topics on behalf of
  Kafka admin clients. Writes are restricted by resource name where RBAC allows it. With password authentication, a
  broker also reads and patches the credentials Secret. If the Kubernetes API was rolled back to an older state, a broker
  also writes the lost objects back.
- **StatefulSet**: one pod and one volume per broker. `podManagementPolicy` is Parallel, because brokers that wait for
  each other's readiness would deadlock after a full stop. `updateStrategy` is OnDelete, because only the operator can
  tell whether a broker is safe to restart (`clusters.rolling`). Volume claims outlive the StatefulSet, and a broker
  needs only its volume to restart.
"""

import base64
import secrets
from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.access.user_credentials import credentials_secret_name, new_credentials_secret
from strandline_cluster.bucket.bucket_spec import AZURE, SECRET_KEYS, provider_of, url_of
from strandline_cluster.model import GROUP, Object, cluster_state_name
from strandline_operator.kubernetes.access import authorizer_settings
from strandline_operator.kubernetes.addresses import (
    ANNOTATION_PLACEMENT,
    DEFAULT_RACK_KEY,
    command_line_bootstrap,
    disallowed_rack_key,
    needs_placement,
)
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client_listeners import INTERNAL_LISTENER, OAUTH, SCRAM, ClientListener
from strandline_operator.kubernetes.config_maps import (
    ANNOTATION_CONFIG,
    CONFIG_FILE,
    CONFIG_VOLUME,
    immutable_name,
    mounted_config,
    render_settings,
)
from strandline_operator.kubernetes.names import (
    CONTAINER,
    DATA_VOLUME,
    HOST_KEY,
    KEEP_ANNOTATIONS,
    PERMISSIONS_CONTAINER,
    POD_ADDRESS_VARIABLE,
    TMP_VOLUME,
    checksum,
)
from strandline_operator.kubernetes.origin import ANNOTATION_ORIGIN
from strandline_operator.kubernetes.pod_overlay import MergedTemplate, merge_overlay
from strandline_operator.kubernetes.services import HTTP_PORT_NAME, services, tls_routes
from strandline_operator.kubernetes.settings import OperatorSettings

# Where the broker's container mounts its volumes, and the names of the files in them. `_mounts` and `broker_settings`
# must agree on these paths.
CONFIG_DIRECTORY: Final = "/etc/strandline/config"
TOKEN_DIRECTORY: Final = "/etc/strandline/inter-broker"  # noqa: S105 - a path
TOKEN_KEY: Final = "token"  # noqa: S105 - a name
TLS_DIRECTORY: Final = "/etc/strandline/tls"
CERTIFICATE_KEY: Final = "tls.crt"
PRIVATE_KEY_KEY: Final = "tls.key"
PLACEMENT_DIRECTORY: Final = "/etc/strandline/pod"
PLACEMENT_FILE: Final = "placement"
CLIENT_CA_DIRECTORY: Final = "/etc/strandline/client-ca"
CA_KEY: Final = "ca.crt"
ISSUER_CA_DIRECTORY: Final = "/etc/strandline/issuer-ca"
USERS_DIRECTORY: Final = "/etc/strandline/users"
BUCKET_KEYS_DIRECTORY: Final = "/etc/strandline/bucket-credentials"
BUCKET_CA_DIRECTORY: Final = "/etc/strandline/bucket-ca"
BUCKET_CA_FILE: Final = "ca.crt"
VOLUME_DIRECTORY: Final = "/var/lib/strandline"
TERMINATION_MESSAGE_FILE: Final = "/dev/termination-log"
# How long a stopping broker waits for its leaderships to move.
SHUTDOWN_TIMEOUT_MS: Final = 30_000
# How long a starting broker waits for its placement, the pod annotation with its rack and external addresses.
PLACEMENT_WAIT_MS: Final = 10_000

_READ: Final = ["get", "list", "watch"]
_TOKEN_BYTES: Final = 32
_SASL_MECHANISMS: Final = {SCRAM: "SCRAM-SHA-512", OAUTH: "OAUTHBEARER"}
# Brokers read mounted files through their fsGroup.
_FILE_MODE: Final = 0o440

# A pod annotation with the checksum of the ServiceAccount's annotations, which can bind the pod to a cloud identity.
ANNOTATION_IDENTITY: Final = "strandline.io/identity-checksum"
LABEL_AZURE_IDENTITY: Final = "azure.workload.identity/use"
# The pods of Mirrors and Tables have one of these labels, with the name of their Cluster as its value. The Cluster's
# NetworkPolicy admits them by it.
LABEL_MIRRORS_INTO: Final = f"{GROUP}/mirrors-into"
LABEL_READS_FROM: Final = f"{GROUP}/reads-from"
# The cluster autoscaler removes no node with an emptyDir that this annotation does not list.
ANNOTATION_EVICTABLE_VOLUMES: Final = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
# The user, the group and the fsGroup of the pods, unless the platform assigns them.
USER_ID: Final = 10001
DEFAULT_SIZE: Final = "10Gi"
# Grace period after the leadership transfer, for in-flight responses, the last fsync and the last API server write.
_SHUTDOWN_MARGIN_S: Final = 30
# One probe per second for a day, so that slow log recovery never causes a restart.
_STARTUP_PROBE_FAILURES: Final = 86_400


def children(blueprint: Blueprint) -> list[Object]:
    """Return the objects that the operator keeps up to date for a Cluster, in the order in which they are applied.

    Secrets are not among them. `token_secret` and `credentials_secret` are created only if they are missing.
    """
    objects: list[Object] = []
    account = service_account(blueprint)
    if account is not None:
        objects.append(account)
    objects += [
        role(blueprint),
        role_binding(blueprint),
        config_map(blueprint),
        *services(blueprint),
        *tls_routes(blueprint),
        disruption_budget(blueprint),
    ]
    if blueprint.settings.network_policy:
        objects.append(network_policy(blueprint))
    objects.append(stateful_set(blueprint))
    return objects


def broker_settings(blueprint: Blueprint) -> dict[str, Any]:
    """Return the configuration that all brokers share, under the names of `docs/reference/broker-settings.md`."""
    listeners = blueprint.listeners
    endpoints = [(listener.name, listener.port, listener.security_protocol) for listener in listeners]
    endpoints.append((INTERNAL_LISTENER, blueprint.internal_port, "PLAINTEXT"))
    settings: dict[str, Any] = {
        "cluster_name": blueprint.name,
        "namespace": blueprint.namespace,
        "store": "kubernetes",
        # Use a subdirectory, because some file systems put directories such as lost+found in the root.
        "data_dir": f"{VOLUME_DIRECTORY}/data",
        "flush": blueprint.cluster.flush,
        "listeners": ",".join(f"{name}://:{port}" for name, port, _ in endpoints),
        "listener_security_protocol_map": ",".join(f"{name}:{protocol}" for name, _, protocol in endpoints),
        "inter_broker_listener_name": INTERNAL_LISTENER,
        "inter_broker_token_file": f"{TOKEN_DIRECTORY}/{TOKEN_KEY}",
        # Listen on all IPv4 and IPv6 addresses, because probes and Prometheus connect from outside the pod.
        "http_host": "",
        "http_port": blueprint.http_port,
        "shutdown_timeout_ms": SHUTDOWN_TIMEOUT_MS,
        "placement_file": f"{PLACEMENT_DIRECTORY}/{PLACEMENT_FILE}",
        # Long enough for a running operator to write the annotation. After that, the broker starts without it.
        "placement_wait_ms": PLACEMENT_WAIT_MS if needs_placement(blueprint) else 0,
        "termination_message_file": TERMINATION_MESSAGE_FILE,
    }
    if blueprint.cluster.spec.get("interBrokerEncryption") == "None":
        settings["inter_broker_encryption"] = False
    if (blueprint.cluster.spec.get("rack") or {}).get("followerReads"):
        settings["replica_selector_class"] = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    settings |= tiering_settings(blueprint)
    encrypted = [listener for listener in listeners if listener.tls_secret]
    if encrypted:
        settings["ssl_certificate_file"] = _file_per_listener(encrypted, TLS_DIRECTORY, CERTIFICATE_KEY)
        settings["ssl_key_file"] = _file_per_listener(encrypted, TLS_DIRECTORY, PRIVATE_KEY_KEY)
    settings |= _authentication_settings(blueprint) | authorizer_settings(blueprint.cluster)
    return settings | blueprint.chosen_settings.settings


def _file_per_listener(listeners: list[ClientListener], directory: str, file: str) -> str:
    """Return a setting such as `A=<directory>/a/<file>,B=<directory>/b/<file>`."""
    return ",".join(f"{listener.name}={directory}/{listener.slug}/{file}" for listener in listeners)


def _authentication_settings(blueprint: Blueprint) -> dict[str, str]:
    """Return the broker settings for client authentication."""
    listeners = blueprint.listeners
    settings = {}
    with_sasl = [listener for listener in listeners if listener.authentication in _SASL_MECHANISMS]
    if with_sasl:
        settings["sasl_enabled_mechanisms"] = ",".join(_mechanisms_entry(listener) for listener in with_sasl)
    if blueprint.has_users:
        settings["sasl_users_directory"] = USERS_DIRECTORY
    with_token = [listener for listener in listeners if listener.authentication == OAUTH]
    if with_token:
        settings |= _oauth_settings(blueprint, with_token[0])
    with_certificate = [listener for listener in listeners if listener.client_ca_secret]
    if with_certificate:
        settings["ssl_client_auth"] = ",".join(f"{listener.name}=required" for listener in with_certificate)
        settings["ssl_client_ca_file"] = _file_per_listener(with_certificate, CLIENT_CA_DIRECTORY, CA_KEY)
    return settings


def _mechanisms_entry(listener: ClientListener) -> str:
    """Return a listener's entry in `sasl_enabled_mechanisms`, such as `USERS=SCRAM-SHA-512+SCRAM-SHA-256`."""
    mechanisms = [_SASL_MECHANISMS[listener.authentication], *listener.additional_mechanisms]
    return f"{listener.name}={'+'.join(mechanisms)}"


def _oauth_settings(blueprint: Blueprint, listener: ClientListener) -> dict[str, str]:
    # Every pod has a token signed by Kubernetes, so only tokens with this Cluster's audience may authenticate.
    audience = listener.audience or f"strandline:{blueprint.namespace}/{blueprint.name}"
    settings = {"sasl_oauthbearer_expected_audience": audience}
    if listener.issuer:
        settings["sasl_oauthbearer_expected_issuer"] = listener.issuer
    if listener.issuer_ca_bundle:
        settings["sasl_oauthbearer_ca_file"] = f"{ISSUER_CA_DIRECTORY}/{CA_KEY}"
    return settings


def tiering_settings(blueprint: Blueprint) -> dict[str, str]:
    """Return the broker settings for the bucket."""
    tiering: Mapping[str, Any] = blueprint.cluster.spec.get("tiering") or {}
    if not tiering:
        return {}
    settings = {"tiering_bucket": url_of(tiering)}
    for key, name in (("tiering_endpoint_url", "endpointUrl"), ("tiering_region", "region")):
        if tiering.get(name):
            settings[key] = tiering[name]
    if tiering.get("pathStyle") is not None:
        settings["tiering_path_style"] = "true" if tiering["pathStyle"] else "false"
    encryption = tiering.get("encryption")
    if encryption:
        settings["tiering_encryption_type"] = encryption["type"]
        if "keyId" in encryption:
            settings["tiering_encryption_key_id"] = encryption["keyId"]
    if tiering.get("credentialsSecret"):
        settings["tiering_credentials_directory"] = BUCKET_KEYS_DIRECTORY
    if tiering.get("caBundle"):
        settings["tiering_ca_file"] = f"{BUCKET_CA_DIRECTORY}/{BUCKET_CA_FILE}"
    return settings


def identity_labels(tiering: Mapping[str, Any]) -> dict[str, str]:
    """Return the labels that a pod needs to reach a bucket with its workload identity."""
    uses_identity = provider_of(tiering) == AZURE and not tiering.get("credentialsSecret")
    return {LABEL_AZURE_IDENTITY: "true"} if uses_identity else {}


def config_map(blueprint: Blueprint) -> Object:
    """Return the ConfigMap that the StatefulSet's template mounts."""
    if blueprint.retained is not None:
        name = mounted_config(blueprint.retained.template)
        data = blueprint.retained.config
    else:
        settings = broker_settings(blueprint)
        name = immutable_name(blueprint.config_map, settings)
        data = {CONFIG_FILE: render_settings(settings)}
    is_shared = name == blueprint.config_map
    if is_shared:
        return blueprint.object("v1", "ConfigMap", name, data=data)
    return blueprint.object("v1", "ConfigMap", name, immutable=True, data=data)


def service_account_name(blueprint: Blueprint) -> str:
    """Return the name of the brokers' ServiceAccount: `spec.serviceAccount.name`, or else the generated name."""
    existing = (blueprint.cluster.spec.get("serviceAccount") or {}).get("name")
    return str(existing) if existing else blueprint.set_name


def disruption_budget(blueprint: Blueprint) -> Object:
    """Return the PodDisruptionBudget, which lets a node drain evict one broker at a time while all others are ready.

    A larger budget would let two drains evict two replicas of the same partition. The operator's own rolling restarts
    can still replace several pods at once, because they evict only the first and delete the others
    (`clusters.rolling`).

    The budget is 0 while the operator knows a reason to wait that the pods' readiness does not show, such as a new
    address (`controller.brokers.stops`).
    """
    max_unavailable = 0 if blueprint.blocks_evictions else 1
    spec: Object = {"maxUnavailable": max_unavailable, "selector": {"matchLabels": blueprint.selector()}}
    if blueprint.replicas == 1:
        # Kubernetes would never evict the only broker while it crashes. With more brokers, unready ones may still serve.
        spec["unhealthyPodEvictionPolicy"] = "AlwaysAllow"
    return blueprint.object("policy/v1", "PodDisruptionBudget", blueprint.set_name, spec=spec)


def network_policy(blueprint: Blueprint) -> Object:
    """Return the NetworkPolicy. Only this Cluster's brokers may reach the inter-broker port.

    `spec.networkPolicy` controls the listeners and the HTTP port. The operator and brokers can always reach the HTTP
    port, and the Cluster's Mirrors and Tables can always reach the listeners.
    """
    # This is None if nothing restricts the listeners, which then admit every source.
    clients = (blueprint.cluster.spec.get("networkPolicy") or {}).get("clients")
    brokers = {"podSelector": {"matchLabels": blueprint.selector()}}
    if clients is not None:
        mirrors = {"podSelector": {"matchLabels": {LABEL_MIRRORS_INTO: blueprint.name}}}
        tables = {"podSelector": {"matchLabels": {LABEL_READS_FROM: blueprint.name}}}
        clients = [*clients, mirrors, tables]
    operator_labels = {"app.kubernetes.io/name": "strandline", "app.kubernetes.io/component": "operator"}
    operator = {
        **_namespace_peer(blueprint.settings.own_namespace),
        "podSelector": {"matchLabels": operator_labels},
    }
    monitoring = [*_monitoring_peers(blueprint), operator, brokers]
    rules = [
        _ingress([listener.port for listener in blueprint.listeners], clients),
        _ingress([blueprint.http_port, *_sidecar_ports(blueprint)], monitoring),
        _ingress([blueprint.internal_port], [brokers]),
    ]
    spec = {
        "podSelector": {"matchLabels": blueprint.selector()},
        "policyTypes": ["Ingress"],
        "ingress": [rule for rule in rules if rule],
    }
    return blueprint.object("networking.k8s.io/v1", "NetworkPolicy", blueprint.set_name, spec=spec)


def _monitoring_peers(blueprint: Blueprint) -> list[Any]:
    """Return who may reach the HTTP port besides the operator and the brokers.

    That port needs no credentials, and shows the names of all topics and groups.
    """
    stated: list[Any] | None = (blueprint.cluster.spec.get("networkPolicy") or {}).get("monitoring")
    if stated is not None:
        return stated
    if blueprint.cluster.spec.get("tenants"):
        return []
    namespaces = dict.fromkeys((blueprint.namespace, blueprint.settings.monitoring_namespace))
    return [_namespace_peer(namespace) for namespace in namespaces if namespace]


def _namespace_peer(namespace: str) -> dict[str, Any]:
    return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}


def _sidecar_ports(blueprint: Blueprint) -> list[int]:
    """Return the TCP ports that added containers declare, such as that of a metrics exporter."""
    spec = pod_template(blueprint)["spec"]
    added = (*spec["containers"][1:], *spec.get("initContainers", ()))
    ports = (port for container in added for port in container.get("ports", ()))
    return sorted({port["containerPort"] for port in ports if port.get("protocol", "TCP") == "TCP"})


def _ingress(ports: list[int], peers: list[Any] | None) -> dict[str, Any]:
    """Return an ingress rule that admits `peers` to the ports. None admits every source.

    An empty list should admit no source, but Kubernetes reads an empty `from` as every source. The result is then an
    empty dictionary, which the caller leaves out of the policy.
    """
    if peers == []:
        return {}
    rule: dict[str, Any] = {"ports": [{"port": port, "protocol": "TCP"} for port in ports]}
    return rule if peers is None else {"from": peers, **rule}


def service_account(blueprint: Blueprint) -> Object | None:
    """Return the brokers' ServiceAccount, or None if the Cluster names an existing one.

    Its annotations can bind it to a cloud identity with access to the bucket. Pods request the token mount themselves.
    """
    wanted = blueprint.cluster.spec.get("serviceAccount") or {}
    if wanted.get("name"):
        return None
    account = blueprint.object(
        "v1", "ServiceAccount", service_account_name(blueprint), automountServiceAccountToken=False
    )
    account["metadata"]["annotations"] = {
        **(wanted.get("annotations") or {}),
        **account["metadata"]["annotations"],
    }
    return account


def role(blueprint: Blueprint) -> Object:
    """Return the brokers' Role.

    Every broker reads the cluster's state, records ISR changes in PartitionSets, and renews its Lease. The other
    permissions depend on what the Cluster lets Kafka clients change through the brokers, and on whether it is
    recovering.
    """
    leases = [blueprint.pod_name(broker_id) for broker_id in blueprint.broker_ids]
    rules: list[dict[str, Any]] = [
        _rule(GROUP, ["accessrules", "clusters", "clusterstates", "partitionsets"], _READ),
        _rule(GROUP, ["partitionsets"], ["patch"]),
        _rule(GROUP, ["clusterstates"], ["patch"], [cluster_state_name(blueprint.name)]),
        # RBAC cannot restrict a create request by name, so only the patch is limited to this Cluster's Leases.
        _rule("coordination.k8s.io", ["leases"], [*_READ, "create"]),
        _rule("coordination.k8s.io", ["leases"], ["patch"], leases),
    ]
    if blueprint.writes_back:
        rules.append(_rule(GROUP, ["partitionsets"], ["create"]))
    # AccessRules store the ACLs and quotas that Kafka admin clients set.
    if blueprint.writes_back or blueprint.cluster.kafka_admin == "All":
        rules.append(_rule(GROUP, ["accessrules"], ["create", "patch"]))
    topic_verbs = ["get", "list"]
    if blueprint.cluster.kafka_admin != "None":
        topic_verbs += ["create", "patch", "delete"]
    rules.append(_rule(GROUP, ["topics"], topic_verbs))
    if blueprint.has_users or blueprint.credentials_in_use:
        rules.append(_rule("", ["secrets"], ["get", "patch"], [credentials_secret_name(blueprint.name)]))
    rules.append(_rule(GROUP, ["rebalances"], ["get", "list"]))  # for display only
    return blueprint.object("rbac.authorization.k8s.io/v1", "Role", blueprint.set_name, rules=rules)


def _rule(
    group: str, resources: list[str], verbs: list[str], names: list[str] | None = None
) -> dict[str, Any]:
    rule: dict[str, Any] = {"apiGroups": [group], "resources": resources, "verbs": verbs}
    if names is not None:
        rule["resourceNames"] = names
    return rule


def role_binding(blueprint: Blueprint) -> Object:
    """Return the RoleBinding that grants the Role to the brokers' ServiceAccount, and to former ones still in use."""
    accounts = sorted({service_account_name(blueprint), *blueprint.accounts_in_use})
    return blueprint.object(
        "rbac.authorization.k8s.io/v1",
        "RoleBinding",
        blueprint.set_name,
        roleRef={"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": blueprint.set_name},
        subjects=[
            {"kind": "ServiceAccount", "name": name, "namespace": blueprint.namespace} for name in accounts
        ],
    )


def new_token() -> str:
    """Generate an inter-broker token."""
    return secrets.token_hex(_TOKEN_BYTES)


def token_secret(blueprint: Blueprint, token: str) -> Object:
    """Return the inter-broker Secret. The operator never updates it, so an administrator can rotate the token."""
    data = {TOKEN_KEY: base64.b64encode(f"{token}\n".encode()).decode()}
    return blueprint.object("v1", "Secret", blueprint.token_secret, type="Opaque", data=data)


def credentials_secret(blueprint: Blueprint) -> Object:
    """Return the empty Secret for user credentials. Like cluster state, it has no owner and outlives the Cluster."""
    secret = new_credentials_secret(blueprint.name)
    secret["metadata"] |= {
        "namespace": blueprint.namespace,
        "labels": blueprint.labels(),
        "annotations": dict(KEEP_ANNOTATIONS),
    }
    return secret


def stateful_set(blueprint: Blueprint) -> Object:
    """Return the StatefulSet."""
    template = pod_template(blueprint) if blueprint.retained is None else blueprint.retained.template
    spec = {
        "replicas": blueprint.replicas,
        "serviceName": blueprint.headless_service,
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
        "selector": {"matchLabels": blueprint.selector()},
        "template": template,
        "volumeClaimTemplates": [volume_claim_template(blueprint)],
    }
    built = blueprint.object("apps/v1", "StatefulSet", blueprint.set_name, spec=spec)
    if blueprint.origin:
        built["metadata"]["annotations"][ANNOTATION_ORIGIN] = blueprint.origin
    return built


def volume_claim_template(blueprint: Blueprint) -> Object:
    """Return the volume claim template. Claims have no owner, so only `deletionPolicy: Delete` removes them."""
    storage = blueprint.cluster.spec.get("storage") or {}
    spec: dict[str, Any] = {
        "accessModes": ["ReadWriteOnce"],
        "volumeMode": "Filesystem",
        "resources": {"requests": {"storage": blueprint.template_size or storage.get("size", DEFAULT_SIZE)}},
    }
    if storage.get("className"):
        spec["storageClassName"] = storage["className"]
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": DATA_VOLUME,
            "labels": blueprint.labels(),
            "annotations": dict(KEEP_ANNOTATIONS),
        },
        "spec": spec,
    }


def pod_template(blueprint: Blueprint) -> dict[str, Any]:
    """Return the template of every broker's pod."""
    return merged_template(blueprint).template


def merged_template(blueprint: Blueprint) -> MergedTemplate:
    """Return the pod template with the user's `spec.pod` merged in, and the parts of it that are ignored or rejected."""
    overlay = blueprint.cluster.spec.get("pod") or {}
    merged = merge_overlay(_base_template(blueprint), overlay, blueprint.settings.pod_permissions)
    if blueprint.settings.volume_permissions:
        spec = merged.template["spec"]
        # The init container is added after the merge, because `spec.pod` may change the user that must own the volume.
        context = spec["securityContext"] | spec["containers"][0]["securityContext"]
        chown_container = _volume_permissions(blueprint, context["runAsUser"], context["fsGroup"])
        spec["initContainers"] = [chown_container, *spec.get("initContainers", ())]
    return merged


def pod_security_context(settings: OperatorSettings) -> dict[str, Any]:
    """Return the security context of the pods that the operator creates. It meets the restricted Pod Security Standard."""
    ids = () if settings.platform_assigns_ids else ("runAsUser", "runAsGroup", "fsGroup")
    return {
        "runAsNonRoot": True,
        **dict.fromkeys(ids, USER_ID),
        # A recursive ownership change of a large volume would add minutes to every start.
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def container_security_context() -> dict[str, Any]:
    """Return the security context of Strandline's containers."""
    return {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }


def _base_template(blueprint: Blueprint) -> dict[str, Any]:
    """Return the pod template as the operator generates it, before `spec.pod` is merged in."""
    settings = blueprint.settings
    spec: dict[str, Any] = {
        "serviceAccountName": service_account_name(blueprint),
        "automountServiceAccountToken": True,
        # Service links would add variables for every Service, and the broker could mistake them for settings.
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": SHUTDOWN_TIMEOUT_MS // 1000 + _SHUTDOWN_MARGIN_S,
        "securityContext": pod_security_context(settings),
        "topologySpreadConstraints": _spread_constraints(blueprint),
        "containers": [_container(blueprint)],
        "volumes": _volumes(blueprint),
    }
    if settings.image_pull_secrets:
        spec["imagePullSecrets"] = [{"name": name} for name in settings.image_pull_secrets]
    annotations = {
        ANNOTATION_CONFIG: checksum(broker_settings(blueprint)),
        "kubectl.kubernetes.io/default-container": CONTAINER,
    }
    identity = (blueprint.cluster.spec.get("serviceAccount") or {}).get("annotations")
    if identity:
        # Cloud providers read these annotations only at pod admission, so a change must restart the pods.
        annotations[ANNOTATION_IDENTITY] = checksum(identity)
    labels = blueprint.labels() | identity_labels(blueprint.cluster.spec.get("tiering") or {})
    return {"metadata": {"labels": labels, "annotations": annotations}, "spec": spec}


def _spread_constraints(blueprint: Blueprint) -> list[dict[str, Any]]:
    """Return best-effort constraints that spread brokers across hosts and, if configured, racks.

    With `podSpread: Required`, a pod stays pending rather than making the hosts uneven.
    """
    keys = [HOST_KEY]
    rack = blueprint.cluster.spec.get("rack")
    # A rack label that is in the template stays allowed for this Cluster (`Observed.rack_keys`). A label that the
    # installation does not allow must therefore never get into the template.
    if rack and not disallowed_rack_key(blueprint):
        keys.insert(0, rack.get("topologyKey", DEFAULT_RACK_KEY))
    constraints: list[dict[str, Any]] = [
        {
            "maxSkew": 1,
            "topologyKey": key,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": blueprint.selector()},
        }
        for key in dict.fromkeys(keys)  # The API server rejects duplicate keys.
    ]
    if blueprint.cluster.spec.get("podSpread") == "Required":
        # The last constraint is the one for hosts. Without Honor, the scheduler would count tainted hosts, such as
        # control plane nodes, as hosts without a broker. It would then put no second broker on any other host.
        constraints[-1] |= {"whenUnsatisfiable": "DoNotSchedule", "nodeTaintsPolicy": "Honor"}
    return constraints


def _container(blueprint: Blueprint) -> dict[str, Any]:
    ports = [
        # `revisions` finds the listeners of a running pod by these port names.
        {"name": f"l-{index}", "containerPort": listener.port, "protocol": "TCP"}
        for index, listener in enumerate(blueprint.listeners)
    ]
    ports.append({"name": "inter-broker", "containerPort": blueprint.internal_port, "protocol": "TCP"})
    ports.append({"name": HTTP_PORT_NAME, "containerPort": blueprint.http_port, "protocol": "TCP"})
    requested_resources = (blueprint.cluster.spec.get("pod") or {}).get("resources")
    return {
        "name": CONTAINER,
        "image": blueprint.image,
        "imagePullPolicy": blueprint.settings.image_pull_policy,
        "command": ["strandline", "broker", "--config", f"{CONFIG_DIRECTORY}/{CONFIG_FILE}"],
        "env": _environment(blueprint),
        "ports": ports,
        "resources": requested_resources or blueprint.settings.resources,
        "securityContext": container_security_context(),
        # The broker writes the id of its process run (its incarnation) to this file. The kubelet copies the file to the
        # pod's status when the container exits, which tells the operator exactly which process has ended (see `pods`).
        "terminationMessagePath": TERMINATION_MESSAGE_FILE,
        "terminationMessagePolicy": "File",
        "startupProbe": _probe("/healthz", period_s=1, failures=_STARTUP_PROBE_FAILURES),
        "readinessProbe": _probe("/readyz", period_s=2, failures=2),
        # Checks only the process and its event loop, because a restart would not fix other problems.
        "livenessProbe": _probe("/healthz", period_s=10, failures=6),
        "volumeMounts": _mounts(blueprint),
    }


def _probe(path: str, *, period_s: int, failures: int) -> dict[str, Any]:
    return {
        "httpGet": {"path": path, "port": HTTP_PORT_NAME, "scheme": "HTTP"},
        "periodSeconds": period_s,
        "timeoutSeconds": 5,
        "failureThreshold": failures,
    }


def _environment(blueprint: Blueprint) -> list[dict[str, Any]]:
    environment: list[dict[str, Any]] = [
        {"name": "POD_NAME", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}}},
        {
            "name": "STRANDLINE_BROKER_ID",
            "valueFrom": {
                "fieldRef": {
                    "apiVersion": "v1",
                    "fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']",
                }
            },
        },
        # Kubernetes expands the variables above in this value.
        {"name": "STRANDLINE_ADVERTISED_LISTENERS", "value": _advertised_listeners(blueprint)},
    ]
    # Brokers read these settings from the ConfigMap. The variables are for `kubectl exec ... strandline tier`. `$` is
    # escaped, because Kubernetes would expand $(X).
    environment += [
        {"name": f"STRANDLINE_{key.upper()}", "value": value.replace("$", "$$")}
        for key, value in tiering_settings(blueprint).items()
    ]
    node = {"fieldRef": {"apiVersion": "v1", "fieldPath": "spec.nodeName"}}
    address = {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}}
    # Keep this order, because another one changes existing templates and restarts their brokers.
    environment += [
        {"name": "STRANDLINE_NODE", "valueFrom": node},
        {"name": POD_ADDRESS_VARIABLE, "valueFrom": address},
        # For `kubectl exec ... strandline produce`.
        {"name": "STRANDLINE_SERVER", "value": command_line_bootstrap(blueprint)},
    ]
    return environment


def _advertised_listeners(blueprint: Blueprint) -> str:
    """Return the advertised listeners that apply until the placement annotation overrides them.

    The default host is the pod's DNS name. `$` in user input is escaped, because Kubernetes would expand `$(NAME)` to a
    variable of the pod, which may hold a secret.
    """
    pod_host = f"$(POD_NAME).{blueprint.service_host(blueprint.headless_service)}"
    addresses = []
    for listener in blueprint.listeners:
        host = (listener.advertised_host or "").replace("$", "$$").replace("%d", "$(STRANDLINE_BROKER_ID)")
        host = f"[{host}]" if ":" in host else host
        addresses.append(f"{listener.name}://{host or pod_host}:{listener.client_port}")
    addresses.append(f"{INTERNAL_LISTENER}://{pod_host}:{blueprint.internal_port}")
    return ",".join(addresses)


def _mounts(blueprint: Blueprint) -> list[dict[str, Any]]:
    mounts: list[dict[str, Any]] = [
        {"name": DATA_VOLUME, "mountPath": VOLUME_DIRECTORY},
        {"name": TMP_VOLUME, "mountPath": "/tmp"},  # noqa: S108 - a volume of this pod
        {"name": CONFIG_VOLUME, "mountPath": CONFIG_DIRECTORY, "readOnly": True},
        {"name": "inter-broker", "mountPath": TOKEN_DIRECTORY, "readOnly": True},
        {"name": "pod", "mountPath": PLACEMENT_DIRECTORY, "readOnly": True},
    ]
    for index, listener in enumerate(blueprint.listeners):
        if listener.tls_secret:
            path = f"{TLS_DIRECTORY}/{listener.slug}"
            mounts.append({"name": f"tls-{index}", "mountPath": path, "readOnly": True})
    volumes_by_path = _authentication_volumes(blueprint) | _bucket_volumes(blueprint)
    for path, volume in volumes_by_path.items():
        mounts.append({"name": volume["name"], "mountPath": path, "readOnly": True})
    return mounts


def _authentication_volumes(blueprint: Blueprint) -> dict[str, dict[str, Any]]:
    """Return the volumes for client authentication, by mount path.

    Only a CA's certificate is mounted, because its key could impersonate any client. The mounted user credentials let a
    broker start while the API server is unavailable.
    """
    volumes: dict[str, dict[str, Any]] = {}
    for index, listener in enumerate(blueprint.listeners):
        if listener.client_ca_secret:
            path = f"{CLIENT_CA_DIRECTORY}/{listener.slug}"
            volumes[path] = _secret_volume(f"client-ca-{index}", listener.client_ca_secret, [CA_KEY])
        if listener.issuer_ca_bundle:
            volumes[ISSUER_CA_DIRECTORY] = _ca_bundle_volume("issuer-ca", listener.issuer_ca_bundle, CA_KEY)
    if blueprint.has_users:
        name = credentials_secret_name(blueprint.name)
        source = {"secretName": name, "defaultMode": _FILE_MODE, "optional": True}
        volumes[USERS_DIRECTORY] = {"name": "users", "secret": source}
    return volumes


def _bucket_volumes(blueprint: Blueprint) -> dict[str, dict[str, Any]]:
    """Return the volumes with the bucket's credentials and CA bundle, by mount path.

    Both are optional. Without them a broker serves its local records, reports the problem, and loads them when they
    appear.
    """
    tiering = blueprint.cluster.spec.get("tiering") or {}
    return bucket_volumes(tiering, "bucket", BUCKET_KEYS_DIRECTORY, BUCKET_CA_DIRECTORY)


def bucket_volumes(
    tiering: Mapping[str, Any], name: str, keys_directory: str, ca_directory: str
) -> dict[str, dict[str, Any]]:
    """Return the volumes for an object in the shape of `spec.tiering`, by mount path. Their names begin with `name`."""
    volumes: dict[str, dict[str, Any]] = {}
    common = {"defaultMode": _FILE_MODE, "optional": True}
    secret = (tiering.get("credentialsSecret") or {}).get("name")
    if secret:
        items = [{"key": key, "path": key} for key in SECRET_KEYS[provider_of(tiering)]]
        source = {"secretName": secret, **common, "items": items}
        volumes[keys_directory] = {"name": f"{name}-credentials", "secret": source}
    bundle = tiering.get("caBundle") or {}
    if bundle:
        volumes[ca_directory] = _ca_bundle_volume(f"{name}-ca", bundle, BUCKET_CA_FILE)
    return volumes


def _ca_bundle_volume(name: str, bundle: Mapping[str, str], file: str) -> dict[str, Any]:
    """Return the volume of a `caBundle` field. It is optional, because a broker can start without it."""
    source = {
        "defaultMode": _FILE_MODE,
        "optional": True,
        "items": [{"key": bundle.get("key") or file, "path": file}],
    }
    if bundle.get("secretName"):
        return {"name": name, "secret": {"secretName": bundle["secretName"], **source}}
    return {"name": name, "configMap": {"name": bundle["configMapName"], **source}}


def _volumes(blueprint: Blueprint) -> list[dict[str, Any]]:
    annotation = f"metadata.annotations['{ANNOTATION_PLACEMENT}']"
    placement_file = {"path": PLACEMENT_FILE, "fieldRef": {"apiVersion": "v1", "fieldPath": annotation}}
    volumes: list[dict[str, Any]] = [
        {"name": TMP_VOLUME, "emptyDir": {"sizeLimit": "64Mi"}},
        {
            "name": CONFIG_VOLUME,
            "configMap": {
                "name": immutable_name(blueprint.config_map, broker_settings(blueprint)),
                "defaultMode": _FILE_MODE,
            },
        },
        _secret_volume("inter-broker", blueprint.token_secret, [TOKEN_KEY]),
        {"name": "pod", "downwardAPI": {"defaultMode": _FILE_MODE, "items": [placement_file]}},
    ]
    for index, listener in enumerate(blueprint.listeners):
        if listener.tls_secret:
            volumes.append(
                _secret_volume(f"tls-{index}", listener.tls_secret, [CERTIFICATE_KEY, PRIVATE_KEY_KEY])
            )
    volumes += _authentication_volumes(blueprint).values()
    volumes += _bucket_volumes(blueprint).values()
    return volumes


def _secret_volume(name: str, secret_name: str, keys: list[str]) -> dict[str, Any]:
    """Return a volume that exposes only these keys of a Secret."""
    items = [{"key": key, "path": key} for key in keys]
    return {"name": name, "secret": {"secretName": secret_name, "defaultMode": _FILE_MODE, "items": items}}


def broker_only_volumes(blueprint: Blueprint) -> set[str]:
    """Return the names of the operator's volumes that only a broker needs, and that the restore pod therefore omits."""
    shared = {TMP_VOLUME, *(volume["name"] for volume in _bucket_volumes(blueprint).values())}
    return {volume["name"] for volume in _volumes(blueprint)} - shared


def _volume_permissions(blueprint: Blueprint, user: int, group: int) -> dict[str, Any]:
    """Return an init container that changes the owner of the volume's root, for storage that ignores fsGroup.

    It runs as root, so it is added only if the installation enables it.
    """
    code = f"import os; os.chown({VOLUME_DIRECTORY!r}, {user}, {group})"
    return {
        "name": PERMISSIONS_CONTAINER,
        "image": blueprint.image,
        "imagePullPolicy": blueprint.settings.image_pull_policy,
        "command": ["python3", "-c", code],
        "resources": blueprint.settings.resources,
        "securityContext": {
            "runAsUser": 0,
            "runAsGroup": 0,
            "runAsNonRoot": False,
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"], "add": ["CHOWN"]},
        },
        "volumeMounts": [{"name": DATA_VOLUME, "mountPath": VOLUME_DIRECTORY}],
    }
