"""The names and the content of the ConfigMaps with the brokers' configuration. Pure.

Each configuration has its own immutable ConfigMap, whose name ends with a digest of the content. A broker that restarts in
an outdated pod therefore reads the configuration that matches the pod's ports and files.

Earlier versions rewrote one *shared* ConfigMap, whose name has no digest. Another name would restart the brokers, so a
Cluster keeps that ConfigMap until its configuration or its image changes.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.model import Object

CONFIG_FILE: Final = "broker.yaml"
CONFIG_VOLUME: Final = "config"
ANNOTATION_CONFIG: Final = "strandline.io/config-checksum"
"""The checksum of the settings with which a pod was created."""
_DIGEST_LENGTH: Final = 10


def render_settings(settings: Mapping[str, Any]) -> str:
    """Return the configuration file, with one line per key. A JSON scalar is also valid YAML."""
    return "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items())


def stored_settings(config_map: Object) -> dict[str, Any]:
    """Return the settings in a ConfigMap. Lines that `render_settings` cannot have written are skipped."""
    settings = {}
    for line in (config_map.get("data") or {}).get(CONFIG_FILE, "").splitlines():
        key, _, text = line.partition(": ")
        with contextlib.suppress(ValueError):
            settings[key] = json.loads(text)
    return settings


def immutable_name(shared_name: str, settings: Mapping[str, Any]) -> str:
    """Return the name of the immutable ConfigMap with these settings."""
    digest = hashlib.sha256(render_settings(settings).encode()).hexdigest()
    return f"{shared_name}-{digest[:_DIGEST_LENGTH]}"


def is_config_name(shared_name: str, name: str) -> bool:
    """Return whether `name` is that of the shared ConfigMap, or of an immutable one of the same Cluster."""
    return re.fullmatch(rf"{re.escape(shared_name)}(-[0-9a-f]{{{_DIGEST_LENGTH}}})?", name) is not None


def mounted_config(pod: Object) -> str:
    """Return the name of the ConfigMap that a pod or a pod template mounts, or an empty string."""
    for volume in (pod.get("spec") or {}).get("volumes") or ():
        if volume.get("name") == CONFIG_VOLUME:
            return str((volume.get("configMap") or {}).get("name", ""))
    return ""


def config_checksum(pod: Object) -> str:
    """Return the `ANNOTATION_CONFIG` of a pod or a pod template, or an empty string."""
    annotations = (pod.get("metadata") or {}).get("annotations") or {}
    return str(annotations.get(ANNOTATION_CONFIG, ""))
