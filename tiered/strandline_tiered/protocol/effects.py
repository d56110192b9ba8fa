"""Performs the bucket requests of the tiering protocol.

The protocol (`machine`) does no I/O. It returns *effects*, which describe requests, and expects the outcome of each as
an *event* (see `messages`). For example, the effect `ReadManifest` leads to `ManifestRead`, `NotFound`, `Damaged` or
`Failed`. The archiver passes to `BucketEffects` the effects that need only the bucket. It handles uploads and the other
effects that need the local log itself.

This module adds no retries to those of the store, because the protocol decides whether a request is still needed.
"""

from collections.abc import Callable
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.keys import MANIFESTS, Name, PartitionKeys
from strandline_tiered.formats.manifest_format import decode_manifest, encode_manifest, load_page
from strandline_tiered.protocol.messages import (
    CheckSuccessor,
    Damaged,
    Delete,
    Deleted,
    Event,
    Failed,
    ListAll,
    Listed,
    ListManifests,
    ManifestRead,
    NotFound,
    PageRead,
    PageStored,
    PutClaim,
    PutManifest,
    PutPage,
    ReadManifest,
    ReadPage,
    Stored,
)
from strandline_tiered.protocol.rebuild import store_page
from strandline_tiered.protocol.rules import shows_successor
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError, put_verified

type BucketEffect = (
    PutClaim
    | ListManifests
    | ReadManifest
    | PutPage
    | ReadPage
    | PutManifest
    | CheckSuccessor
    | ListAll
    | Delete
)
"""The effects that need nothing but the bucket."""


class BucketEffects:
    """Executes the effects of one leader epoch under its partition's prefix. `new_id` generates object UUIDs."""

    def __init__(
        self, store: ObjectStore, keys: PartitionKeys, leader_epoch: int, new_id: Callable[[], UUID]
    ) -> None:
        self._store = store
        self._keys = keys
        self._leader_epoch = leader_epoch
        self._new_id = new_id
        self.last_failure: ObjectStoreError | None = None
        """The error of the last effect, or None if it succeeded."""

    async def execute(self, effect: BucketEffect) -> Event:
        """Execute an effect and return the event that reports its outcome.

        An error of the store is not raised. It becomes the event `Failed`, and `last_failure` keeps the error for the
        caller.
        """
        try:
            event = await self._execute(effect)
        except ObjectStoreError as error:
            self.last_failure = error
            return Failed(effect)
        self.last_failure = None
        return event

    async def _execute(self, effect: BucketEffect) -> Event:
        store, keys = self._store, self._keys
        match effect:
            case PutClaim(name):
                await store.put(keys.key(name), ())
                return Stored(effect)
            case PutManifest(manifest):
                await put_verified(store, keys.key(manifest.name), (encode_manifest(manifest),))
                return Stored(effect)
            case ListManifests():
                return Listed(effect, await self._list(MANIFESTS))
            case CheckSuccessor():
                return Listed(effect, await self._list(MANIFESTS, keys.after_epoch(self._leader_epoch)))
            case ListAll():
                return Listed(effect, await self._list(""))
            case ReadManifest(name):
                return await self._read_manifest(effect, keys.key(name))
            case PutPage(entries):
                return PageStored(await store_page(store, keys, entries, self._leader_epoch, self._new_id()))
            case ReadPage(page):
                return await self._read_page(effect, page.key(keys))
            case Delete(names):
                await store.delete([keys.key(name) for name in names])
                return Deleted(names)

    async def has_successor(self) -> bool:
        """Whether the bucket has a claim or manifest of a higher epoch. Raises ObjectStoreError."""
        names = await self._list(MANIFESTS, self._keys.after_epoch(self._leader_epoch))
        return shows_successor(names, self._leader_epoch)

    async def _list(self, directory: str, after: str = "") -> tuple[Name, ...]:
        """Return the recognized names in a directory of the partition.

        An empty `directory` lists the whole partition. If `after` is given, the listing begins after that key.
        """
        keys = self._keys
        names = [
            keys.parse(info.key) async for info in self._store.list(f"{keys.prefix}{directory}", after=after)
        ]
        return tuple(name for name in names if name is not None)

    async def _read_manifest(self, effect: ReadManifest, key: str) -> Event:
        try:
            manifest = decode_manifest(await self._store.get(key))
        except NoSuchObject:
            return NotFound(effect)
        except FormatError as error:
            return Damaged(effect, str(error), is_newer=isinstance(error, UnsupportedVersion))
        if manifest.name != effect.name:
            return Damaged(effect, f"its content identifies it as {manifest.name}")
        return ManifestRead(effect.name, manifest)

    async def _read_page(self, effect: ReadPage, key: str) -> Event:
        try:
            return PageRead(effect.page, load_page(effect.page, await self._store.get(key)))
        except NoSuchObject:
            return NotFound(effect)
        except FormatError as error:
            return Damaged(effect, str(error))
