"""Names, writes and reads the ConfigMaps that hold the brokers' configuration file. This module does no I/O.

During a rolling update, old and new pods run side by side. If they mounted the same ConfigMap, a broker that crashed in
an old pod would restart with the new configuration, which may not match that pod's ports and files. Each configuration
therefore has its own *immutable* ConfigMap, whose name ends with a digest of the content.

A pod template from an earlier version of the operator may still mount a mutable ConfigMap, whose name has no digest. That
*shared* ConfigMap stays until the template is generated again, and is removed with its last pod.
"""

import contextlib
import hashlib
import json
import re
from collections.abc import Mapping
from typing import Any, Final

from strandline_cluster.model import Object

# The key in the ConfigMap, and thus the name of the mounted file.
CONFIG_FILE: Final = "broker.yaml"
CONFIG_VOLUME: Final = "config"
ANNOTATION_CONFIG: Final = "strandline.io/config-checksum"
"""A pod annotation with the checksum of the settings with which the pod was created."""
_DIGEST_LENGTH: Final = 10


def render_settings(settings: Mapping[str, Any]) -> str:
    """Return the configuration file, with one line per setting. Values are written as JSON, which is also valid YAML."""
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


def value_for_listener(listener: str, setting: object, separator: str) -> str:
    """Return a listener's value in a setting such as `A=x,B=y`, or an empty string."""
    for entry in str(setting or "").split(","):
        name, _, value = entry.partition(separator)
        if name == listener:
            return value
    return ""
