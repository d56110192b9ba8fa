"""The versions in an S3 bucket.

Source: S3 API reference, ListObjectVersions, GetBucketVersioning, GetBucketLifecycleConfiguration.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

from strandline_tiered.history import Version
from strandline_tiered.object_store import CorruptResponse, ObjectInfo, Rejected
from strandline_tiered.retrying_store import RetryingStore, RetryPolicy
from strandline_tiered.s3_client import S3Config
from strandline_tiered.s3_store import MAX_BATCH, S3Store


class S3History:
    """See `History`. It uses the connections of `store`, and its copies are encrypted like that store's."""

    def __init__(
        self, store: S3Store, config: S3Config, retries: RetryPolicy | None = None, page_size: int = MAX_BATCH
    ) -> None:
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
        try:
            rules = (await self._call("get_bucket_lifecycle_configuration")).get("Rules", ())
        except Rejected as rejected:
            if rejected.reason != "NoSuchLifecycleConfiguration":
                raise
            return None
        return min(filter(None, (_kept_days(rule, self._prefix + prefix) for rule in rules)), default=None)

    async def versions(self, prefix: str, *, after: str = "") -> AsyncIterator[Sequence[Version]]:
        """See `History.versions`."""
        markers = {"KeyMarker": self._prefix + after} if after else {}
        entries: dict[str, list[Mapping[str, Any]]] = {}
        while True:
            page = await self._call(
                "list_object_versions", Prefix=self._prefix + prefix, MaxKeys=self._page_size, **markers
            )
            for entry in (*page.get("Versions", ()), *page.get("DeleteMarkers", ())):
                # Some servers ignore KeyMarker.
                if (key := entry["Key"][len(self._prefix) :]) > after:
                    entries.setdefault(key, []).append(entry)
            is_truncated = page.get("IsTruncated")
            # The next page may have more versions of the last key.
            for key in sorted(entries)[: -1 if is_truncated else None]:
                yield _oldest_first(key, entries.pop(key))
            if not is_truncated:
                return
            names = [name for name in ("KeyMarker", "VersionIdMarker") if page.get(f"Next{name}")]
            previous, markers = markers, {name: page[f"Next{name}"] for name in names}
            if not markers or markers == previous:
                raise CorruptResponse(f"list the versions of {prefix}: a truncated listing has no new marker")

    async def read(self, version: Version, start: int, end: int | None) -> bytes:
        """See `History.read`."""
        size = (version.size if end is None else min(end, version.size)) - start
        if size <= 0:
            return b""
        return await self._retry(
            f"get {version.key}",
            lambda: self._store.get(version.key, start, end, version_id=version.version_id),
            size,
        )

    async def copy(self, version: Version, key: str) -> None:
        """See `History.copy`."""
        source = ObjectInfo(version.key, version.size)
        await self._retry(
            f"copy to {key}",
            lambda: self._store.copy(source, key, version_id=version.version_id),
            version.size,
        )


def _oldest_first(key: str, entries: Sequence[Mapping[str, Any]]) -> list[Version]:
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


def _kept_days(rule: Mapping[str, Any], prefix: str) -> int | None:
    """Return the days after which a lifecycle rule removes deleted objects throughout a prefix, if it does."""
    expiration = rule.get("NoncurrentVersionExpiration", {})
    # Rules in the older form have their prefix at the top level.
    conditions = rule.get("Filter", rule)
    conditions = conditions.get("And", conditions)
    if rule.get("Status") != "Enabled" or not prefix.startswith(conditions.get("Prefix", "")):
        return None
    # Our objects have no tags, and only one version each.
    if conditions.get("Tag") or conditions.get("Tags") or expiration.get("NewerNoncurrentVersions"):
        return None
    days: int | None = expiration.get("NoncurrentDays")
    return days
