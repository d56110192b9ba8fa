"""Reads a versioned bucket as it was at an earlier time, so that a restore can recover deleted data.

A versioned bucket keeps the content of a deleted object as a *version*, and records the deletion as a *delete marker*.
`History` is the interface to these versions. Two classes present them as an ordinary `ObjectStore`, so the usual restore
code can read them:

- `AsOfStore` shows the objects that existed at one time. Our objects are immutable, so this looks like the bucket of a
  cluster that was lost at that time.
- `UndeletedStore` shows every object that the bucket has or had.

A version can expire and leave only its delete marker. That is dangerous for objects that form a *series*, in which
readers use only the highest name: restore points, cluster records, manifests and snapshots. If a view omitted the lost
object, a reader would silently use an older one. The views therefore list it, and reading it raises `VersionLost`. See
docs/design/backup.md#restoring-an-earlier-time.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import is_purge_mark_key, series_of
from strandline_tiered.stores.object_store import (
    Content,
    NoSuchObject,
    ObjectInfo,
    Rejected,
    folders_by_listing,
)

CLOCK_SKEW_MS = 5000
"""The servers of one bucket may stamp an object this much later than the manifest that references it."""


class VersionLost(FormatError):  # noqa: N818 - names what was found
    """The bucket shows that an object existed, but no longer has its content."""


class Version(NamedTuple):
    """A version of an object, or a delete marker. `modified_ms` is by the server's clock, and may be in whole seconds."""

    key: str
    version_id: str
    modified_ms: int
    size: int = 0
    is_delete_marker: bool = False


class History(Protocol):
    """The versions in a bucket. Every method raises Rejected or Unavailable, after retries."""

    location: str
    """The bucket and its prefix, as in `BucketUrl.location`."""

    async def is_enabled(self) -> bool:
        """Whether the bucket keeps versions now."""
        ...

    async def kept_days(self, prefix: str) -> int | None:
        """Return after how many days a lifecycle rule removes the deleted objects of a prefix, or None if none does."""
        ...

    async def readable_days(self, prefix: str) -> int | None:
        """Return after how many days a lifecycle rule archives the deleted objects of a prefix, or None if none does."""
        ...

    def versions(self, prefix: str, *, after: str = "") -> AsyncIterator[Sequence[Version]]:
        """Yield all versions of each key, the oldest first. Keys are selected and ordered as in `ObjectStore.list`."""
        ...

    async def read(self, version: Version, start: int, end: int | None) -> bytes:
        """Like `ObjectStore.get`."""
        ...

    async def copy(self, version: Version, key: str) -> None:
        """Like `ObjectStore.copy`."""
        ...


@runtime_checkable
class HasHistory(Protocol):
    """An object store whose kind can keep versions."""

    history: History


class _View(ABC):
    """See `ObjectStore`: one version of each key. The only write is `copy`, which creates a current object."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._chosen: dict[str, Version] = {}
        """The version of each key that was listed or read. A delete marker stands for a lost version."""

    @abstractmethod
    def _readable(self, versions: Sequence[Version]) -> Version | None:
        """Return the version to read for a key that no listing has returned."""

    @abstractmethod
    def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""

    async def _version(self, key: str) -> Version:
        if key not in self._chosen:
            async for versions in self._history.versions(key):
                if versions[0].key != key:
                    continue  # The listing also has longer keys with this prefix.
                readable = self._readable(versions)
                if readable is not None:
                    self._chosen[key] = readable
        version = self._chosen.get(key)
        if version is None:
            raise NoSuchObject(key)
        if version.is_delete_marker:
            raise VersionLost(f"the version of {key} has expired or was removed")
        return version

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`. Also raises VersionLost."""
        return await self._history.read(await self._version(key), start, end)

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`. Also raises VersionLost."""
        version = await self._version(key)
        return ObjectInfo(key, version.size, version.modified_ms)

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await folders_by_listing(self)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`. The copy is in today's bucket, and not in this view."""
        await self._history.copy(await self._version(source.key), key)

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """Raise Rejected."""
        raise Rejected("ReadOnly", f"put {key}: a bucket's history is read-only")

    async def delete(self, keys: Sequence[str]) -> None:
        """Raise Rejected."""
        raise Rejected("ReadOnly", "delete: a bucket's history is read-only")

    async def close(self) -> None:
        """Forget the versions. The connections belong to the bucket."""
        self._chosen.clear()


class UndeletedStore(_View):
    """Every object that the bucket has or had, with its original content.

    Listings omit the mark of a purge, because it would hide the cluster's last ACLs from a restore of an earlier time.
    """

    def _readable(self, versions: Sequence[Version]) -> Version:
        return next((version for version in versions if not version.is_delete_marker), versions[0])

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        async for versions in self._history.versions(prefix, after=after):
            if not is_purge_mark_key(versions[0].key):
                yield ObjectInfo(versions[0].key, self._readable(versions).size)


class AsOfStore(_View):
    """The objects that existed just before a time, which is rounded down to a second, the resolution of S3.

    A listing must pass over all versions under its prefix. The view therefore remembers complete listings, which takes a
    few hundred bytes for each object that existed at the time.
    """

    def __init__(self, history: History, time_ms: int) -> None:
        super().__init__(history)
        self._time_ms = time_ms - time_ms % 1000
        self._listings: dict[str, Sequence[ObjectInfo]] = {}
        """The results of complete listings, by prefix. The past does not change, so they never become stale."""

    def _readable(self, versions: Sequence[Version]) -> Version | None:
        # The clocks of the bucket's servers differ, so an object that a manifest references may seem to be created just
        # after the time, or deleted just before it. A read by key therefore tolerates `CLOCK_SKEW_MS` both ways.
        original = versions[0]
        created_after_ms = original.modified_ms - self._time_ms
        if not original.is_delete_marker and 0 <= created_after_ms < CLOCK_SKEW_MS:
            return original
        current = _current_at(versions, self._time_ms)
        if current is not None:
            return current
        return _current_at(versions, self._time_ms - CLOCK_SKEW_MS)

    async def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        remembered = self._remembered(prefix)
        if remembered is not None:
            # A NUL character gives the lowest key that sorts after `after`.
            start = bisect_left(remembered, max(prefix, f"{after}\0"), key=lambda info: info.key)
            for index in range(start, len(remembered)):
                if not remembered[index].key.startswith(prefix):
                    break
                yield remembered[index]
            return
        listing = []
        async for version in self._existing(prefix, after):
            self._chosen[version.key] = version
            listing.append(ObjectInfo(version.key, version.size))
            yield listing[-1]
        if not after:
            self._listings[prefix] = listing

    def _remembered(self, prefix: str) -> Sequence[ObjectInfo] | None:
        """Return a complete listing that includes the prefix."""
        for length in range(len(prefix) + 1):
            if prefix[:length] in self._listings:
                return self._listings[prefix[:length]]
        return None

    async def _existing(self, prefix: str, after: str) -> AsyncIterator[Version]:
        """Yield the versions that were current, and the delete markers of lost ones that may have been."""
        # The series that has reached an object from after the time. Its higher objects are later still.
        passed_series = None
        async for versions in self._history.versions(prefix, after=after):
            oldest = versions[0]
            current = _current_at(versions, self._time_ms)
            if current is not None:
                yield current
                continue
            if oldest.modified_ms < self._time_ms:
                continue  # The object was deleted before the time.
            series = series_of(oldest.key)
            if series is None:
                continue  # A reader cannot mistake another object for this one.
            if not oldest.is_delete_marker:
                # The object was created after the time.
                passed_series = series
            elif series != passed_series:
                # Only a later delete marker remains, so the object may have existed at the time.
                yield oldest


def _current_at(versions: Sequence[Version], time_ms: int) -> Version | None:
    """Return the version that was current just before a time, or None if the object did not exist then."""
    earlier = [version for version in versions if version.modified_ms < time_ms]
    return earlier[-1] if earlier and not earlier[-1].is_delete_marker else None
