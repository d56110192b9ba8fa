"""Parses large manifests, such as the CRDs, with libyaml. `yaml.safe_load` needs seconds for them."""

from typing import Any

import yaml

_LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)


def load_all(text: str) -> list[Any]:
    return list(yaml.load_all(text, _LOADER))


def load(text: str) -> Any:
    (document,) = load_all(text)
    return document
