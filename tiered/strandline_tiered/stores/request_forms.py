"""Tries each form of request that brokers use, beyond the basic ones that `probe` requires.

Brokers need some forms only after a failover or for a large segment. Without this check, a server's defect would appear
weeks after the installation. A form can fail in two ways:

- With an *error*. Brokers would notice the same error when they need the form, and a cluster may never need it.
- With a *wrong result*, such as a listing that omits keys. Brokers cannot notice that during their work.

Server-side copies are not tried. Only a restore uses them, and it downloads the objects if the server cannot copy.
"""

import contextlib
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from strandline_tiered.stores.object_store import MultipartSample, NoSuchObject, ObjectStore, ObjectStoreError
from strandline_tiered.stores.probe import PROBE_PREFIX

SAMPLE_PREFIX: Final = f"{PROBE_PREFIX}/forms-"
"""The start of all keys that this module uses."""
_CONTENT: Final = bytes(range(251))
_NAMES: Final = ("0/a", "0/c", "1/a")
_MULTIPART_NAME: Final = "parts"


@dataclass(slots=True)
class FormFindings:
    """The outcome of each form that was tried, by names such as "multipart uploads"."""

    passed: list[str] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)
    """The message of each form's error."""
    wrong_results: list[str] = field(default_factory=list)


async def try_request_forms(store: ObjectStore, rng: random.Random) -> FormFindings:
    """Write a few small objects, try each form on them, and delete them. Store errors are returned, not raised."""
    samples = _Samples(store, f"{SAMPLE_PREFIX}{rng.getrandbits(128):032x}/")
    findings = FormFindings()
    checks: dict[str, Callable[[], Awaitable[bool]]] = {
        "reads of whole objects": samples.check_whole_read,
        "reads of an object's end": samples.check_read_of_end,
        "HEAD requests": samples.check_head,
        "listings of a directory": samples.check_listing,
        "listings after a start key": samples.check_listing_after,
        "multipart uploads": samples.check_multipart_upload,
        "deletions of several objects": samples.check_deletion,
    }
    try:
        await samples.write()
    except ObjectStoreError as error:
        findings.errors["unconditional uploads"] = str(error)
        with contextlib.suppress(ObjectStoreError):
            await samples.delete()
        return findings
    for form, check in checks.items():
        try:
            if await check():
                findings.passed.append(form)
            else:
                findings.wrong_results.append(form)
        except ObjectStoreError as error:
            findings.errors[form] = str(error)
    return findings


class _Samples:
    """The test objects in one directory. Each check returns whether the results are right, or raises ObjectStoreError."""

    def __init__(self, store: ObjectStore, directory: str) -> None:
        self._store = store
        self._directory = directory
        self._keys = [directory + name for name in _NAMES]

    async def write(self) -> None:
        for key in self._keys:
            await self._store.put(key, [_CONTENT])

    async def delete(self) -> None:
        await self._store.delete([*self._keys, self._directory + _MULTIPART_NAME])

    async def check_whole_read(self) -> bool:
        return await self._store.get(self._keys[0]) == _CONTENT

    async def check_read_of_end(self) -> bool:
        open_range = await self._store.get(self._keys[0], 200)
        overlong_range = await self._store.get(self._keys[0], 200, 2 * len(_CONTENT))
        return open_range == overlong_range == _CONTENT[200:]

    async def check_head(self) -> bool:
        size = (await self._store.head(self._keys[0])).size
        try:
            await self._store.head(f"{self._directory}missing")
        except NoSuchObject:
            return size == len(_CONTENT)
        return False

    async def check_listing(self) -> bool:
        listed = [(info.key, info.size) async for info in self._store.list(self._directory)]
        return listed == [(key, len(_CONTENT)) for key in self._keys]

    async def check_listing_after(self) -> bool:
        # Brokers start at an existing key, at a missing one, and after a whole directory.
        for name in ("0/a", "0/b", "0/~"):
            start_key = self._directory + name
            listed = [info.key async for info in self._store.list(self._directory, after=start_key)]
            if listed != [key for key in self._keys if key > start_key]:
                return False
        return True

    async def check_multipart_upload(self) -> bool:
        key = self._directory + _MULTIPART_NAME
        await self._store.put(key, MultipartSample([_CONTENT]))
        return await self._store.get(key, 0, len(_CONTENT)) == _CONTENT

    async def check_deletion(self) -> bool:
        await self.delete()
        # An upload that timed out may still arrive, so one remaining object does not prove a defect.
        remaining = {info.key async for info in self._store.list(self._directory)}
        return len(remaining.intersection(self._keys)) <= 1
