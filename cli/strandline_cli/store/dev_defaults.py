"""Keeps the topic defaults of `strandline dev --config` when a Cluster manifest replaces the spec.

An annotation of the Cluster records those defaults. As with `kubectl apply`, a manifest then unsets only the values that an
earlier manifest has set.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

ANNOTATION_DEV_DEFAULTS: Final = "strandline.io/dev-config"


def dev_defaults(annotations: Mapping[str, str], spec: Mapping[str, Any]) -> dict[str, str]:
    """Return the entries of a Cluster's `spec.config` that still have the value that `--config` gave them."""
    try:
        recorded = json.loads(annotations.get(ANNOTATION_DEV_DEFAULTS, "{}"))
    except ValueError:
        return {}
    if not isinstance(recorded, dict):
        return {}
    config = spec.get("config") or {}
    return {name: value for name, value in recorded.items() if name in config and config[name] == value}


def record_dev_defaults(
    annotations: Mapping[str, str], spec: Mapping[str, Any], given: Mapping[str, str]
) -> dict[str, str]:
    """Return a Cluster's annotations after a start with the `given` defaults. Those of earlier starts stay."""
    if not given:
        return dict(annotations)
    defaults = {**dev_defaults(annotations, spec), **given}
    return {**annotations, ANNOTATION_DEV_DEFAULTS: json.dumps(defaults, sort_keys=True)}
