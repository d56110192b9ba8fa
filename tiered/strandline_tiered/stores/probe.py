"""Tests the capabilities of a bucket, because S3 servers differ and some silently ignore unsupported features.

A broker runs the probe at startup and reports the result in a condition, a metric and the log. Conditional writes are
optional, because safety never depends on them (design 7.3). If any other capability is missing, the result names it and
marks the bucket as unusable.

The probe writes random keys under `.probe/` and deletes them afterwards.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from strandline_tiered.stores.object_store import (
    NoSuchObject,
    ObjectExists,
    ObjectStore,
    ObjectStoreError,
    Rejected,
    Unavailable,
)

PROBE_PREFIX = ".probe"
SMALL_BYTES = 1000


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The result of a probe. `problem` describes what failed, and is empty if the bucket is usable.

    `reason` is a single word for a condition: `Ready`, `Unavailable`, `Unusable` or the reason of a `Rejected`.
    """

    reason: str = "Ready"
    problem: str = ""
    range_reads: bool = False
    list_after_put: bool = False
    delete: bool = False
    large_objects: bool | None = None
    """Whether multipart uploads work. None if they were not tested."""
    conditional_writes: bool = False
    """Whether a second put with `if_absent` was rejected. The protocol is safe either way."""

    @property
    def usable(self) -> bool:
        """Whether tiering can work here."""
        return not self.problem

    def describe(self) -> str:
        """Return a one-line summary for logs and conditions."""
        if self.problem:
            return self.problem
        guard = "honoured" if self.conditional_writes else "ignored (not needed for safety)"
        parts = {None: "not tried", True: "work", False: "do not work"}[self.large_objects]
        return f"reachable; conditional writes {guard}; uploads in parts {parts}"


async def probe(
    store: ObjectStore, *, large_bytes: int = 0, rng: random.Random | None = None
) -> Capabilities:
    """Test each capability once. Store errors are reported in the result instead of being raised.

    `large_bytes` is the size of a multipart test upload and must exceed the store's part size. 0 skips that test.
    """
    key = f"{PROBE_PREFIX}/{(rng or random.Random()).getrandbits(128):032x}"  # noqa: S311 - no secret
    found = Capabilities()
    try:
        try:
            found = await _probe_small(store, key, found)
            if large_bytes:
                found = await _probe_large(store, f"{key}-large", large_bytes, found)
        finally:
            found = await _probe_delete(store, [key, f"{key}-large"], found)
    except Rejected as rejected:
        return replace(found, reason=rejected.reason, problem=str(rejected))
    except Unavailable as error:
        return replace(found, reason="Unavailable", problem=str(error))
    except ObjectStoreError as error:
        return replace(found, reason="Unusable", problem=str(error))
    return _check_required(found)


async def _probe_small(store: ObjectStore, key: str, found: Capabilities) -> Capabilities:
    content = bytes(number % 251 for number in range(SMALL_BYTES))
    await store.put(key, [content], if_absent=True)
    found = replace(found, list_after_put=[info.key async for info in store.list(key)] == [key])
    try:
        found = replace(found, range_reads=await store.get(key, 100, 200) == content[100:200])
    except Rejected as rejected:
        if rejected.reason != "NoRangeReads":
            raise
    try:
        await store.put(key, [content], if_absent=True)
    except ObjectExists:
        return replace(found, conditional_writes=True)
    return found


async def _probe_large(store: ObjectStore, key: str, size: int, found: Capabilities) -> Capabilities:
    piece = bytes(range(256)) * 4096
    parts = [piece] * (size // len(piece)) + [piece[: size % len(piece)]]
    try:
        await store.put(key, parts)
        end = await store.get(key, size - 100, size)
    except Rejected:
        return replace(found, large_objects=False)
    whole = (await store.head(key)).size == size
    return replace(found, large_objects=whole and end == (piece + parts[-1])[-100:])


async def _probe_delete(store: ObjectStore, keys: list[str], found: Capabilities) -> Capabilities:
    await store.delete(keys)
    try:
        await store.get(keys[0])
    except NoSuchObject:
        return replace(found, delete=True)
    return found


def _check_required(found: Capabilities) -> Capabilities:
    """Mark the bucket as unusable if a required capability is missing."""
    missing = [
        words
        for works, words in (
            (found.range_reads, "range reads"),
            (found.list_after_put, "read-after-write consistency for listings"),
            (found.delete, "deletion"),
            (found.large_objects is not False, "uploads in parts"),
        )
        if not works
    ]
    if missing:
        return replace(found, reason="Unusable", problem=f"the bucket has no {', no '.join(missing)}")
    return found
