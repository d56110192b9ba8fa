"""Parses the URL with which a user names a bucket, and converts it to the fields of a Cluster's `spec.tiering`.

| provider | example |
|---|---|
| S3 | s3://events/production |
| Google Cloud Storage | gs://events/production |
| Azure Blob Storage | az://events@myaccount/production |

In each example, the bucket is "events" and all keys begin with "production/". Azure calls a bucket a container, and its
name is unique only within a storage account. The URL includes the account so that it identifies the container by itself.
"""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final
from urllib.parse import urlsplit


class Provider(StrEnum):
    """The values of `spec.tiering.provider`."""

    S3 = "S3"
    AZURE = "Azure"
    GCS = "GCS"


URL_FORMS: Final = "s3://NAME[/PREFIX], gs://NAME[/PREFIX] or az://CONTAINER@ACCOUNT[/PREFIX]"
_SCHEMES: Final = {Provider.S3: "s3://", Provider.AZURE: "az://", Provider.GCS: "gs://"}
_AZURE_NAME: Final = re.compile(r"([a-z0-9.-]+)@([a-z0-9]{3,24})")


def is_bucket_url(text: str) -> bool:
    """Whether the text has the scheme of a provider. Anything else names a directory."""
    return text.startswith(tuple(_SCHEMES.values()))


def check_endpoint(url: str) -> None:
    """Raise ValueError unless the URL can be the address of a bucket's server."""
    address = urlsplit(url)
    if address.scheme not in ("http", "https") or not address.hostname:
        raise ValueError("an endpoint is http://HOST[:PORT] or https://HOST[:PORT]")
    if address.username or address.password:
        raise ValueError(
            "the endpoint URL must not contain credentials: use the provider's environment variables"
        )


@dataclass(frozen=True, slots=True)
class BucketUrl:
    """A bucket or Azure container, and the prefix of all keys. `account` is empty except for Azure."""

    provider: Provider
    name: str
    prefix: str = ""
    account: str = ""

    @classmethod
    def parse(cls, url: str) -> BucketUrl:
        """Parse one of `URL_FORMS`. Raises ValueError."""
        provider = next((provider for provider, scheme in _SCHEMES.items() if url.startswith(scheme)), None)
        if provider is None:
            raise ValueError(f"{url!r} is not {URL_FORMS}")
        name, _, prefix = url.removeprefix(_SCHEMES[provider]).partition("/")
        if not name:
            raise ValueError(f"{url}: names no bucket")
        if provider is not Provider.AZURE:
            return cls(provider, name, prefix.rstrip("/"))
        match = _AZURE_NAME.fullmatch(name)
        if match is None:
            raise ValueError(
                f"{url}: expected az://CONTAINER@ACCOUNT[/PREFIX], with both names in lower case"
            )
        container, account = match.groups()
        return cls(provider, container, prefix.rstrip("/"), account)

    @property
    def location(self) -> str:
        """The URL in a form that can be compared."""
        account = f"@{self.account}" if self.account else ""
        return f"{_SCHEMES[self.provider]}{self.name}{account}/{self.prefix}"

    def to_spec(self) -> dict[str, str]:
        """Return the fields of `spec.tiering` that name the bucket, without those that have their default."""
        provider = "" if self.provider is Provider.S3 else self.provider.value
        fields = {"provider": provider, "account": self.account, "bucket": self.name, "prefix": self.prefix}
        return {name: value for name, value in fields.items() if value}
