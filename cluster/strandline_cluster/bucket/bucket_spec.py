"""Reads an object in the shape of a Cluster's `spec.tiering`.

`strandline_tiered.stores.bucket_url` parses the resulting URL.
"""

from collections.abc import Mapping
from typing import Any, Final

S3: Final = "S3"
AZURE: Final = "Azure"
GCS: Final = "GCS"

SECRET_KEYS: Final = {
    S3: ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "credentials"),
    AZURE: ("AZURE_STORAGE_ACCOUNT_KEY",),
    GCS: ("GOOGLE_SERVICE_ACCOUNT_KEY",),
}
"""The keys of a `credentialsSecret` that are mounted as files, by provider."""

_URLS: Final = {S3: "s3://{bucket}", AZURE: "az://{bucket}@{account}", GCS: "gs://{bucket}"}


def provider_of(tiering: Mapping[str, Any]) -> str:
    """Return the provider, which defaults to S3."""
    return str(tiering.get("provider", S3))


def url_of(tiering: Mapping[str, Any]) -> str:
    """Return the bucket and prefix in the form of `tiering_bucket`."""
    return f"{_URLS[provider_of(tiering)].format_map(tiering)}/{tiering.get('prefix') or ''}".rstrip("/")
