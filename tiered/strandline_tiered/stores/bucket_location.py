"""The location of a cluster's bucket, in a form that can be stored and compared.

A cluster that starts with the wrong bucket cannot read its tiered records, and writes manifests that contradict the
original ones. Volumes and data directories therefore record the location. Another location is accepted only if its
content shows that the bucket was moved there, or that it is another name for the same bucket.
"""

import os
from dataclasses import dataclass
from pathlib import Path

from strandline_tiered.stores.bucket_url import is_bucket_url

DIRECTORY_SCHEME = "dir:"


@dataclass(frozen=True, slots=True, eq=False)
class BucketLocation:
    """Where a bucket is. Create a location with `of`, so that different spellings of one location compare equal.

    The path of a directory is stored with its symbolic links unresolved, because their targets may change while brokers
    run. Each comparison resolves the links again.
    """

    bucket: str
    """A URL (see `BucketUrl`), or `dir:PATH` for a bucket in a local directory."""
    endpoint_url: str | None = None
    """The address of the server. None for the provider's default server, and for a directory."""

    @classmethod
    def of(cls, bucket: str, endpoint_url: str | None = None) -> BucketLocation:
        """Return the location of a bucket URL, or of a directory with or without `dir:`."""
        if is_bucket_url(bucket):
            return cls(bucket.rstrip("/"), endpoint_url.rstrip("/") if endpoint_url else None)
        path = Path(bucket.removeprefix(DIRECTORY_SCHEME)).absolute()
        if ".." in path.parts:
            # The meaning of ".." depends on the links before it, so such a path is resolved.
            return cls(f"{DIRECTORY_SCHEME}{os.path.realpath(path)}")
        return cls(f"{DIRECTORY_SCHEME}{path}")

    @property
    def name(self) -> str:
        """The bucket in the form that `open_bucket` and `--bucket` accept."""
        return self.bucket.removeprefix(DIRECTORY_SCHEME)

    @property
    def directory(self) -> Path | None:
        """The root directory of the bucket, or None for a bucket on a server."""
        return None if is_bucket_url(self.bucket) else Path(self.name)

    def _identity(self) -> tuple[str, str | None]:
        if self.directory is None:
            return self.bucket, self.endpoint_url
        return os.path.realpath(self.directory), self.endpoint_url

    def __eq__(self, other: object) -> bool:
        return isinstance(other, BucketLocation) and self._identity() == other._identity()

    def __hash__(self) -> int:
        return hash(self._identity())

    def __str__(self) -> str:
        return f"{self.name} at {self.endpoint_url}" if self.endpoint_url else self.name
