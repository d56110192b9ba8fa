"""Finds and opens the bucket of tiered storage: one that the user names, or the one that a data directory has recorded.

The record is the file `bucket.json`. It has a bucket inside the data directory by its relative path, so that the data
directory can be moved or copied.
"""

import contextlib
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click

from strandline_cli.store.layout import DataDir, LayoutError
from strandline_tiered.stores.bucket_location import BucketLocation
from strandline_tiered.stores.bucket_url import URL_FORMS, BucketUrl, is_bucket_url
from strandline_tiered.stores.encryption import Encryption
from strandline_tiered.stores.file_sync import sync_file

if TYPE_CHECKING:
    from strandline_tiered.stores.object_store import ObjectStore


def given_bucket(bucket: str | None, endpoint_url: str | None) -> BucketLocation | None:
    """Return the bucket that `--bucket` and `--endpoint-url` name, if any. Raises UsageError."""
    if bucket is not None and is_bucket_url(bucket):
        try:
            BucketUrl.parse(bucket)
        except ValueError as error:
            raise click.UsageError(f"--bucket {error}") from error
    elif endpoint_url is not None:
        raise click.UsageError(f"--endpoint-url needs --bucket {URL_FORMS}")
    if bucket is None:
        return None
    return BucketLocation.of(bucket, endpoint_url)


def recorded_bucket(layout: DataDir) -> BucketLocation | None:
    """Return the bucket that a data directory has recorded. Raises LayoutError."""
    try:
        record = json.loads(layout.bucket_file.read_bytes())
        if "directory" in record:
            return BucketLocation.of(str(layout.path / record["directory"]))
        return BucketLocation.of(record["bucket"], record.get("endpointUrl"))
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise LayoutError(
            f"{layout.bucket_file} cannot be read: {error}; remove that file, and name the bucket with --bucket"
        ) from error


def record_bucket(layout: DataDir, location: BucketLocation) -> None:
    """Record the bucket durably. The data directory must be locked. Raises LayoutError."""
    record: dict[str, str | None] = {"bucket": location.bucket, "endpointUrl": location.endpoint_url}
    temporary = layout.bucket_file.with_suffix(".tmp")
    try:
        if (directory := location.directory) is not None:
            directory.mkdir(parents=True, exist_ok=True)
            record = {"directory": str(_relative_to(layout, directory))}
        with temporary.open("w", encoding="utf-8") as file:
            file.write(f"{json.dumps(record)}\n")
            file.flush()
            sync_file(file.fileno())
        temporary.replace(layout.bucket_file)
    except OSError as error:
        raise LayoutError(
            f"{error.filename or layout.bucket_file} cannot be written: {error.strerror}"
        ) from error


def _relative_to(layout: DataDir, directory: Path) -> Path:
    """Return `directory` relative to the data directory if it is inside, and otherwise unchanged."""
    as_given = (layout.path, directory)
    without_links = (layout.path.resolve(), directory.resolve())
    for root, path in (as_given, without_links):
        if path.is_relative_to(root):
            return path.relative_to(root)
    return directory


@dataclass(frozen=True, slots=True)
class BucketChoice:
    """The bucket that the user has chosen and how to reach it, with one field for each option."""

    bucket: str | None
    """A directory or a URL. None selects the bucket of the local cluster in `data_dir`."""
    endpoint_url: str | None
    """The bucket's server, or None for the provider's public cloud."""
    region: str | None
    data_dir: Path
    path_style: str = "auto"
    """Whether the bucket's name goes into the path of a URL instead of its host: "true", "false" or "auto"."""
    ca_file: str | None = None
    credentials_directory: str | None = None
    encryption: Encryption | None = None
    """The server-side encryption of new objects, or None for the default of the bucket."""

    @property
    def location(self) -> BucketLocation:
        """The chosen bucket. Raises ClickException."""
        return given_bucket(self.bucket, self.endpoint_url) or self._location_of_data_dir()

    def _location_of_data_dir(self) -> BucketLocation:
        """Return the bucket that the data directory has recorded, or else the default bucket inside that directory."""
        layout = DataDir(self.data_dir)
        try:
            return recorded_bucket(layout) or BucketLocation.of(str(layout.bucket_dir))
        except LayoutError as error:
            raise click.ClickException(str(error)) from error


@contextlib.asynccontextmanager
async def opened(choice: BucketChoice) -> AsyncIterator[ObjectStore]:
    """Yield the bucket's object store, and close it afterwards.

    Raises ClickException if the bucket is missing. If a request inside the block is rejected or cannot reach the
    bucket, that error also becomes a ClickException, so the commands need not handle it.
    """
    from strandline_tiered.stores.object_store import Rejected, Unavailable
    from strandline_tiered.stores.open_store import open_bucket

    location = choice.location
    if location.directory is not None and not _is_directory(location.name):
        raise click.ClickException(f"there is no bucket in {location}; name one with --bucket")
    try:
        bucket = open_bucket(
            location.name,
            endpoint_url=location.endpoint_url,
            region=choice.region,
            # "auto" becomes None, which leaves the choice to the store.
            path_style={"true": True, "false": False}.get(choice.path_style),
            ca_file=choice.ca_file,
            credentials_directory=choice.credentials_directory,
            encryption=choice.encryption,
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    try:
        yield bucket.store
    except Rejected as error:
        raise click.ClickException(f"the bucket {bucket.name} rejected the request: {error}") from error
    except Unavailable as error:
        raise click.ClickException(f"the bucket {bucket.name} is unreachable: {error}") from error
    finally:
        await bucket.store.close()


def _is_directory(name: str) -> bool:
    return Path(name).is_dir()
