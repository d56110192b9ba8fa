"""Where a cluster's bucket is, and whether another location holds the same bucket.

A cluster that starts with the wrong bucket cannot read its tiered records and writes manifests that contradict the right
one. So volumes and data directories record the location. Another location is accepted only if its content shows that the
bucket was moved there, or that it is another name for the same bucket.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

S3_SCHEME = "s3://"
DIRECTORY_SCHEME = "dir:"


@dataclass(frozen=True, slots=True)
class BucketLocation:
    """`bucket` is `s3://NAME[/PREFIX]` or `dir:PATH`. Create it with `of`, so that equivalent spellings are equal."""

    bucket: str
    endpoint_url: str | None = None

    @classmethod
    def of(cls, bucket: str, endpoint_url: str | None = None) -> BucketLocation:
        """Return the location of an S3 bucket, or of a directory with or without `dir:`."""
        if bucket.startswith(S3_SCHEME):
            return cls(bucket.rstrip("/"), endpoint_url.rstrip("/") if endpoint_url else None)
        return cls(f"{DIRECTORY_SCHEME}{Path(bucket.removeprefix(DIRECTORY_SCHEME)).resolve()}")

    @property
    def name(self) -> str:
        """The bucket as `open_bucket` and `--bucket` take it."""
        return self.bucket.removeprefix(DIRECTORY_SCHEME)

    @property
    def directory(self) -> Path | None:
        """The directory that is the bucket; None for S3."""
        return None if self.bucket.startswith(S3_SCHEME) else Path(self.name)

    def __str__(self) -> str:
        return f"{self.name} at {self.endpoint_url}" if self.endpoint_url else self.name
