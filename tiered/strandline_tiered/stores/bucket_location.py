"""The location of a cluster's bucket, in a form that can be stored and compared.

A cluster that starts with the wrong bucket cannot read its tiered records, and writes manifests that contradict the
original ones. Volumes and data directories therefore record the location. Another location is accepted only if its
content shows that the bucket was moved there, or that it is another name for the same bucket.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from strandline_tiered.stores.bucket_url import is_bucket_url

DIRECTORY_SCHEME = "dir:"


@dataclass(frozen=True, slots=True, eq=False)
class BucketLocation:
    """`bucket` is a URL (see `BucketUrl`) or `dir:PATH`. Create it with `of`, so that equivalent spellings are equal.

    A path keeps its symbolic links, because their targets may change while brokers run. Comparisons follow the links.
    """

    bucket: str
    endpoint_url: str | None = None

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
