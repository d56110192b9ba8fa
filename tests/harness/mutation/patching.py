"""Replaces attributes of the product for the duration of a block, outside of pytest too."""

import contextlib
import dataclasses
from collections.abc import Iterator
from typing import Any

from tests.harness.mutation.patch_guard import check_patch

Patch = tuple[Any, str, Any]


@contextlib.contextmanager
def patched(patches: list[Patch]) -> Iterator[None]:
    """Replace attributes of the product, and restore them afterwards. Raises HotPatchError."""
    for owner, name, _ in patches:
        check_patch(owner, name)
    before = [(owner, name, _get(owner, name)) for owner, name, _ in patches]
    for owner, name, value in patches:
        _set(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in before:
            _set(owner, name, value)


def _get(owner: Any, name: str) -> Any:
    # Read the raw attribute, because a static method must be restored as one.
    return owner.__dict__[name] if name in getattr(owner, "__dict__", {}) else getattr(owner, name)


def _set(owner: Any, name: str, value: Any) -> None:
    if dataclasses.is_dataclass(owner) and not isinstance(owner, type):
        object.__setattr__(owner, name, value)  # frozen
    else:
        setattr(owner, name, value)
