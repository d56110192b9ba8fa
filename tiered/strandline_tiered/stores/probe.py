"""Tests the capabilities of a bucket, because S3 servers differ and some silently ignore unsupported features.

A broker runs the probe at startup and reports the result in a condition, a metric and the log. Conditional writes are
optional, because safety never depends on them (docs/design/tiering.md#claim-then-read-write-then-look). If any other
capability is missing, the result names it and marks the bucket as unusable.

`request_forms` then tries the remaining forms of requests, without delaying or stopping tiering.

The probe writes random keys under `.probe/` and deletes them afterwards.
"""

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
    """Whether a read of a byte range returned exactly that range."""
    list_after_put: bool = False
    """Whether a listing showed an object immediately after it was written."""
    delete: bool = False
    """Whether an object was gone immediately after it was deleted."""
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
    capabilities = Capabilities()
    try:
        try:
            capabilities = await _probe_small(store, key, capabilities)
            if large_bytes:
                capabilities = await _probe_large(store, f"{key}-large", large_bytes, capabilities)
        finally:
            capabilities = await _probe_delete(store, [key, f"{key}-large"], capabilities)
    except Rejected as rejected:
        return replace(capabilities, reason=rejected.reason, problem=str(rejected))
    except Unavailable as error:
        return replace(capabilities, reason="Unavailable", problem=str(error))
    except ObjectStoreError as error:
        return replace(capabilities, reason="Unusable", problem=str(error))
    return _check_required(capabilities)


async def _probe_small(store: ObjectStore, key: str, capabilities: Capabilities) -> Capabilities:
    """Test listings, range reads and conditional writes with one small object. Return `capabilities` with the results."""
    # The pattern does not repeat within the tested range, so bytes from the start of the object cannot match it.
    content = bytes(number % 251 for number in range(SMALL_BYTES))
    await store.put(key, [content], if_absent=True)
    listed_keys = [info.key async for info in store.list(key)]
    capabilities = replace(capabilities, list_after_put=listed_keys == [key])
    try:
        range_data = await store.get(key, 100, 200)
        capabilities = replace(capabilities, range_reads=range_data == content[100:200])
    except Rejected as rejected:
        if rejected.reason != "NoRangeReads":
            raise
    try:
        await store.put(key, [content], if_absent=True)
    except ObjectExists:
        return replace(capabilities, conditional_writes=True)
    return capabilities


async def _probe_large(store: ObjectStore, key: str, size: int, capabilities: Capabilities) -> Capabilities:
    """Test a multipart upload, by comparing the size and the last bytes. Return `capabilities` with the result."""
    piece = bytes(range(256)) * 4096
    parts = [piece] * (size // len(piece)) + [piece[: size % len(piece)]]
    try:
        await store.put(key, parts)
        last_bytes = await store.get(key, size - 100, size)
    except Rejected:
        return replace(capabilities, large_objects=False)
    has_full_size = (await store.head(key)).size == size
    # The last part may be shorter than the 100 bytes that are compared.
    expected_last_bytes = (piece + parts[-1])[-100:]
    return replace(capabilities, large_objects=has_full_size and last_bytes == expected_last_bytes)


async def _probe_delete(store: ObjectStore, keys: list[str], capabilities: Capabilities) -> Capabilities:
    await store.delete(keys)
    try:
        await store.get(keys[0])
    except NoSuchObject:
        return replace(capabilities, delete=True)
    return capabilities


def _check_required(capabilities: Capabilities) -> Capabilities:
    """Mark the bucket as unusable if a required capability is missing."""
    missing: list[str] = []
    if not capabilities.range_reads:
        missing.append("range reads")
    if not capabilities.list_after_put:
        missing.append("read-after-write consistency for listings")
    if not capabilities.delete:
        missing.append("deletion")
    if capabilities.large_objects is False:
        missing.append("uploads in parts")
    if missing:
        return replace(capabilities, reason="Unusable", problem=f"the bucket has no {', no '.join(missing)}")
    return capabilities
