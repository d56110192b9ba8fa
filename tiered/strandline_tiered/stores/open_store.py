"""Opens the bucket that a configuration names, which is a directory or a URL (see `BucketUrl`).

Callers get the same interface for every provider. A request passes through these layers, in order:

1. `RetryingStore` adds timeouts and retries.
2. `CountingStore` counts requests. It comes after the retries, because the provider bills every attempt.
3. For S3 only, `LongKeyStore` adapts keys that are too long for some servers.
4. `S3Store`, `CloudStore` or `DirectoryStore` performs the request.
"""

from dataclasses import dataclass

from strandline_tiered.stores.bucket_url import URL_FORMS, BucketUrl, is_bucket_url
from strandline_tiered.stores.counting_store import CountingStore, RequestCounts
from strandline_tiered.stores.directory_store import DirectoryStore
from strandline_tiered.stores.encryption import Encryption
from strandline_tiered.stores.history import History
from strandline_tiered.stores.long_keys import LongKeyStore
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.retrying_store import RetryingStore, RetryPolicy


class _StoreWithHistory(RetryingStore):
    """A store that also gives access to the earlier versions of its objects (see `HasHistory`). Only S3 offers this."""

    def __init__(self, store: ObjectStore, policy: RetryPolicy | None, history: History) -> None:
        super().__init__(store, policy)
        self.history = history


@dataclass(frozen=True, slots=True)
class OpenBucket:
    """An open bucket. `store` retries failed requests, and `counts` includes every attempt."""

    store: RetryingStore
    counts: RequestCounts
    name: str
    """The name shown in logs and conditions."""
    part_bytes: int | None
    """Larger objects are uploaded in parts of this size. None if the store has no multipart uploads."""


def open_bucket(
    bucket: str,
    *,
    endpoint_url: str | None = None,
    region: str | None = None,
    path_style: bool | None = None,
    ca_file: str | None = None,
    credentials_directory: str | None = None,
    encryption: Encryption | None = None,
    retries: RetryPolicy | None = None,
) -> OpenBucket:
    """Open a bucket without sending a request. Close it with `store.close()`. Raises ValueError for an invalid name.

    `region`, `path_style` and `encryption` apply only to S3, and a directory uses only `retries`.
    See `S3Config` and `CloudConfig`.
    """
    store: ObjectStore
    part_bytes = None
    history = None
    if bucket.startswith("s3://"):
        # Imported lazily, because brokers without S3 should not pay for these modules.
        from strandline_tiered.stores.s3_client import S3Config
        from strandline_tiered.stores.s3_history import S3History
        from strandline_tiered.stores.s3_store import S3Store

        config = S3Config.of_url(
            bucket,
            endpoint_url=endpoint_url,
            region=region,
            path_style=path_style,
            ca_file=ca_file,
            credentials_directory=credentials_directory,
        )
        s3 = S3Store(config, encryption)
        store = LongKeyStore(s3)
        history = S3History(s3, config, retries)
        part_bytes = config.part_bytes
    elif is_bucket_url(bucket):
        from strandline_tiered.stores.cloud_client import CloudConfig
        from strandline_tiered.stores.cloud_store import CloudStore

        cloud = CloudConfig(BucketUrl.parse(bucket), endpoint_url, ca_file, credentials_directory)
        store = CloudStore(cloud)
        part_bytes = cloud.part_bytes
    elif "://" in bucket or not bucket:
        raise ValueError(f"{bucket!r} is neither a directory nor {URL_FORMS}")
    else:
        store = DirectoryStore(bucket)
    counting = CountingStore(store, part_bytes=part_bytes)
    retrying = _StoreWithHistory(counting, retries, history) if history else RetryingStore(counting, retries)
    return OpenBucket(retrying, counting.counts, bucket, part_bytes)
