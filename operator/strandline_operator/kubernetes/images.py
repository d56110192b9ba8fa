"""Compares references to container images, which have the form `[REGISTRY/]NAME[:TAG][@DIGEST]`. Pure.

An admission policy may *pin* an image by appending the digest of its tag, as Kyverno's `verifyImages` does by default.
The operator then reads another reference from a StatefulSet or a pod than it wrote, although the image is the same.
"""

import re
from typing import Final

_RELEASE_TAG: Final = re.compile(r"[^:@]+:v?(\d{1,9})\.(\d{1,9})\.(\d{1,9})\b")


def satisfies(actual: str, wanted: str) -> bool:
    """Return whether `actual` is the wanted reference, or the wanted tag after it was pinned."""
    unpinned, _, _ = actual.partition("@")
    has_tag = ":" in _without_registry(unpinned)
    return actual == wanted or (has_tag and unpinned == wanted)


def is_same_version(first: str, second: str) -> bool:
    """Return whether two images are equal apart from their registries, and from a digest that only one of them has."""
    first, second = _without_registry(first), _without_registry(second)
    return satisfies(first, second) or satisfies(second, first)


def is_later_release(image: str, other: str) -> bool:
    """Return whether both tags begin with a version such as 0.5.0, and that of `image` is higher."""
    release, other_release = _release_of(image), _release_of(other)
    return release is not None and other_release is not None and release > other_release


def _release_of(image: str) -> tuple[int, ...] | None:
    match = _RELEASE_TAG.match(_without_registry(image))
    return tuple(map(int, match.groups())) if match else None


def _without_registry(image: str) -> str:
    return image.rpartition("/")[2]
