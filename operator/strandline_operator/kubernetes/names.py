"""The fixed names in a Cluster's Kubernetes objects, and the digests from which further names are made."""

import hashlib
import json
from typing import Final

# The names of the broker's container, of the optional init container, and of two volumes of a broker's pod.
CONTAINER: Final = "broker"
PERMISSIONS_CONTAINER: Final = "volume-permissions"
DATA_VOLUME: Final = "data"
TMP_VOLUME: Final = "tmp"
HOST_KEY: Final = "kubernetes.io/hostname"
# An older build can have the operator's tag, and would reject an unknown variable that begins with `STRANDLINE_`.
POD_ADDRESS_VARIABLE: Final = "BROKER_POD_ADDRESS"

# The name under which the API server records the operator as the writer of a field.
FIELD_MANAGER: Final = "strandline-operator"
COMPONENT: Final = "broker"
# These annotations stop Argo CD and Flux from pruning the operator's objects.
KEEP_ANNOTATIONS: Final = {
    "argocd.argoproj.io/sync-options": "Prune=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}
_MAX_LABEL_LENGTH: Final = 63


def broker_set_name(cluster_name: str) -> str:
    """Return the name of the brokers' StatefulSet, which their Role, NetworkPolicy and disruption budget share."""
    return f"{cluster_name}-broker"


def checksum(value: object) -> str:
    """Return a short, deterministic digest of a JSON value."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def bounded_name(name: str) -> str:
    """Return `name` if it is short enough for a Service, or else a prefix of it followed by a digest."""
    if len(name) <= _MAX_LABEL_LENGTH:
        return name
    return f"{name[: _MAX_LABEL_LENGTH - 11].rstrip('-')}-{checksum(name)[:10]}"
