"""Implements `History` for S3, so that a restore can list and read the earlier versions of objects.

S3 returns versions in pages, sorted by key, and the versions of one key may span several pages. `S3History.versions`
regroups them by key. The class also reads the bucket's *lifecycle rules*, which determine how long old versions are
kept.

One server needs a workaround. A restore point is stored as `points/NAME.point`, with additional objects called *parts*,
such as `points/NAME/0.part`. The point has the lower key, but SeaweedFS walks directories and reaches the parts first.
If a page ends at a part, the next page starts after that key and skips the point. In that case, the point is listed with
a separate request. No other object of ours has a name that extends the name of a directory beside it.

Source: S3 API reference, ListObjectVersions, GetBucketVersioning, GetBucketLifecycleConfiguration.
"""

import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from strandline_tiered.formats.keys import point_key_of_part
from strandline_tiered.stores.bucket_url import BucketUrl, Provider
from strandline_tiered.stores.history import Version
from strandline_tiered.stores.object_store import CorruptResponse, ObjectInfo, Rejected
from strandline_tiered.stores.retrying_store import RetryingStore, RetryPolicy
from strandline_tiered.stores.s3_client import S3Config
from strandline_tiered.stores.s3_store import MAX_BATCH, S3Store

_ARCHIVE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
"""The storage classes whose objects cannot be read or copied until they are retrieved."""

type _Entry = Mapping[str, Any]
"""A version or a delete marker, as botocore returns it."""


class _Page(NamedTuple):
    """One response of a listing. `entries` is by key, without the bucket's prefix."""

    entries: dict[str, list[_Entry]]
    is_truncated: bool


class S3History:
    """See `History`. It uses the connections of `store`, and its copies are encrypted like that store's."""

    def __init__(
        self, store: S3Store, config: S3Config, retries: RetryPolicy | None = None, page_size: int = MAX_BATCH
    ) -> None:
        self.location = BucketUrl(Provider.S3, config.bucket, config.prefix).location
        self._store = store
        self._bucket = config.bucket
        self._prefix = f"{config.prefix}/" if config.prefix else ""
        self._retry = RetryingStore(store, retries).retry
        self._page_size = page_size

    async def _call(self, operation: str, **params: Any) -> Any:
        async def attempt() -> Any:
            async with self._store.request(operation, self._bucket) as client:
                return await getattr(client, operation)(Bucket=self._bucket, **params)

        return await self._retry(operation, attempt)

    async def is_enabled(self) -> bool:
        """See `History.is_enabled`."""
        return bool((await self._call("get_bucket_versioning")).get("Status") == "Enabled")

    async def kept_days(self, prefix: str) -> int | None:
        """See `History.kept_days`."""
        rules = await self._rules(prefix)
        days_by_rule = [_kept_days(rule) for rule in rules]
        return min((days for days in days_by_rule if days), default=None)

    async def readable_days(self, prefix: str) -> int | None:
        """See `History.readable_days`."""
        days: list[int] = []
        for rule in await self._rules(prefix):
            for transition in rule.get("NoncurrentVersionTransitions", ()):
                is_archive = transition.get("StorageClass") in _ARCHIVE_CLASSES
                spares_newest_versions = bool(transition.get("NewerNoncurrentVersions"))
                if is_archive and not spares_newest_versions:
                    days.append(transition.get("NoncurrentDays", 0))
        return min(days, default=None)

    async def _rules(self, prefix: str) -> list[Mapping[str, Any]]:
        """Return the lifecycle rules that apply throughout a prefix."""
        try:
            rules = (await self._call("get_bucket_lifecycle_configuration")).get("Rules", ())
        except Rejected as rejected:
            if rejected.reason != "NoSuchLifecycleConfiguration":
                raise
            return []
        return [rule for rule in rules if _applies(rule, self._prefix + prefix)]

    async def versions(self, prefix: str, *, after: str = "") -> AsyncIterator[Sequence[Version]]:
        """See `History.versions`."""
        # The keys that were listed but not yielded yet, because more of their versions may follow.
        pending: dict[str, list[_Entry]] = {}
        last_yielded = after
        async for page in self._pages(prefix, after):
            for key, entries in page.entries.items():
                if key <= after:
                    continue  # Some servers ignore KeyMarker.
                if key <= last_yielded:
                    raise CorruptResponse(
                        f"list the versions of {prefix}: the server returned {key} out of order, so its "
                        "listings may skip versions"
                    )
                pending.setdefault(key, []).extend(entries)
            if pending and page.is_truncated:
                # If the page ends at a part, the next page may skip the part's point. See the top of this module.
                point_key = point_key_of_part(max(pending))
                if point_key is not None and point_key > last_yielded and point_key.startswith(prefix):
                    # The result may be empty, because an abandoned attempt leaves parts without a point.
                    pending.update(await self._list_key(point_key))
            complete_keys = sorted(pending)
            if page.is_truncated:
                # The next page may have more versions of the last key.
                complete_keys = complete_keys[:-1]
            for key in complete_keys:
                last_yielded = key
                yield _oldest_first(key, pending.pop(key))

    async def _list_key(self, key: str) -> dict[str, list[_Entry]]:
        """Return one key with all its entries, or an empty result if it has none."""
        entries = [entry async for page in self._pages(key, "") for entry in page.entries.get(key, ())]
        return {key: entries} if entries else {}

    async def _pages(self, prefix: str, after: str) -> AsyncIterator[_Page]:
        markers = {"KeyMarker": self._prefix + after} if after else {}
        while True:
            response = await self._call(
                "list_object_versions", Prefix=self._prefix + prefix, MaxKeys=self._page_size, **markers
            )
            page = _Page({}, bool(response.get("IsTruncated")))
            for entry in (*response.get("Versions", ()), *response.get("DeleteMarkers", ())):
                page.entries.setdefault(entry["Key"][len(self._prefix) :], []).append(entry)
            yield page
            if not page.is_truncated:
                return
            names = [name for name in ("KeyMarker", "VersionIdMarker") if response.get(f"Next{name}")]
            previous = markers
            markers = {name: response[f"Next{name}"] for name in names}
            if not markers or markers == previous:
                raise CorruptResponse(f"list the versions of {prefix}: a truncated listing has no new marker")

    async def read(self, version: Version, start: int, end: int | None) -> bytes:
        """See `History.read`."""
        size = (version.size if end is None else min(end, version.size)) - start
        if size <= 0:
            return b""
        with _explaining_archives():
            return await self._retry(
                f"get {version.key}",
                lambda: self._store.get(version.key, start, end, version_id=version.version_id),
                size,
            )

    async def copy(self, version: Version, key: str) -> None:
        """See `History.copy`."""
        source = ObjectInfo(version.key, version.size)
        with _explaining_archives():
            await self._retry(
                f"copy to {key}",
                lambda: self._store.copy(source, key, version_id=version.version_id),
                version.size,
            )


@contextlib.contextmanager
def _explaining_archives() -> Iterator[None]:
    """Add the next step to S3's error for an archived version."""
    try:
        yield
    except Rejected as rejected:
        if rejected.reason != "InvalidObjectState":
            raise
        advice = "This version is archived. Retrieve the archived versions with S3's RestoreObject, or choose a later time"
        raise Rejected(rejected.reason, f"{rejected}. {advice}") from rejected


def _oldest_first(key: str, entries: Sequence[_Entry]) -> list[Version]:
    """Order one key's entries, which the server lists newest first. A delete marker is an entry without a size.

    botocore separates the markers from the versions, so their order within one second is lost. A marker then counts as
    the later entry, unless the server reports the version as the latest.
    """
    ordered = list(reversed(entries))
    ordered.sort(
        key=lambda entry: (entry.get("IsLatest", False), entry["LastModified"], "Size" not in entry),
    )
    return [
        Version(
            key,
            entry["VersionId"],
            round(entry["LastModified"].timestamp() * 1000),
            entry.get("Size", 0),
            is_delete_marker="Size" not in entry,
        )
        for entry in ordered
    ]


def _applies(rule: Mapping[str, Any], prefix: str) -> bool:
    """Whether a lifecycle rule applies to our objects throughout a prefix. They have no tags."""
    # Rules in the older form have their prefix at the top level.
    conditions = rule.get("Filter", rule)
    conditions = conditions.get("And", conditions)
    if conditions.get("Tag") or conditions.get("Tags"):
        return False
    return rule.get("Status") == "Enabled" and prefix.startswith(conditions.get("Prefix", ""))


def _kept_days(rule: Mapping[str, Any]) -> int | None:
    """Return the days after which a lifecycle rule removes deleted objects, if it does."""
    expiration = rule.get("NoncurrentVersionExpiration", {})
    # Our objects have only one version each, so a rule that keeps the newest versions keeps all.
    days: int | None = None if expiration.get("NewerNoncurrentVersions") else expiration.get("NoncurrentDays")
    return days
