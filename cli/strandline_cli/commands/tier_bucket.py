"""Lets a command name a bucket with options, and open it.

The commands of `strandline tier` and `strandline export` access the tiered storage bucket without a broker, so they
need its location and credentials themselves. A command of `tier` uses this module in two steps:

1. The decorator `bucket_options` adds the options, and passes their values as one `BucketChoice`. A command that writes
   objects also has `encryption_options`.
2. `async with opened(choice) as store` connects to the bucket, and turns its errors into messages for the user.

The options default to the environment variables of a broker, so the commands need no options in a broker's pod. Without
any bucket, they use that of the local cluster in --data-dir.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.dev.bucket import given_bucket, recorded_bucket
from strandline_cli.store.layout import DEFAULT_DATA_DIR, DataDir, LayoutError
from strandline_tiered.stores.bucket_location import BucketLocation
from strandline_tiered.stores.bucket_url import URL_FORMS
from strandline_tiered.stores.encryption import ENCRYPTION_TYPES, Encryption

if TYPE_CHECKING:
    from strandline_tiered.stores.object_store import ObjectStore

Command = Callable[..., Any]
ACCESS_OPTIONS = (
    click.option(
        "--credentials-directory",
        envvar="STRANDLINE_TIERING_CREDENTIALS_DIRECTORY",
        metavar="DIR",
        help="Directory with the bucket's credentials, as mounted in brokers; default: the provider's own sources.",
    ),
    click.option(
        "--ca-file",
        envvar="STRANDLINE_TIERING_CA_FILE",
        metavar="FILE",
        help="CA certificates (PEM) for verifying the bucket's server.",
    ),
    click.option(
        "--path-style",
        envvar="STRANDLINE_TIERING_PATH_STYLE",
        type=click.Choice(["auto", "true", "false"], case_sensitive=False),
        default="auto",
        help="Whether to use path-style URLs; auto uses them if --endpoint-url is set.",
    ),
    click.option(
        "--region", envvar="STRANDLINE_TIERING_REGION", metavar="NAME", help="Region of the bucket."
    ),
    click.option(
        "--endpoint-url",
        envvar="STRANDLINE_TIERING_ENDPOINT_URL",
        metavar="URL",
        help="Address of the bucket's server, if it is not the provider's public cloud.",
    ),
)
"""The options that say how to reach a bucket, in the reverse order of `--help`."""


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


def bucket_options(command: Command) -> Command:
    """Add the bucket options, and pass them as `choice`."""

    @functools.wraps(command)
    def wrapped(
        *,
        bucket: str | None,
        endpoint_url: str | None,
        region: str | None,
        data_dir: Path,
        path_style: str,
        ca_file: str | None,
        credentials_directory: str | None,
        **others: Any,
    ) -> Any:
        choice = BucketChoice(
            bucket, endpoint_url, region, data_dir, path_style, ca_file, credentials_directory
        )
        return command(choice=choice, **others)

    for option in (
        *ACCESS_OPTIONS,
        click.option(
            "--bucket",
            envvar="STRANDLINE_TIERING_BUCKET",
            metavar="DIR|URL",
            help=f"A directory, {URL_FORMS}; default: the bucket of --data-dir.",
        ),
        click.option(
            "--data-dir",
            "--dir",
            "data_dir",
            type=click.Path(file_okay=False, path_type=Path),
            default=DEFAULT_DATA_DIR,
            show_default=True,
            help="Data directory of `strandline dev`.",
        ),
    ):
        wrapped = option(wrapped)
    return wrapped


def encryption_options(command: Command) -> Command:
    """Add the options for encrypting new objects, and put their values into the command's `choice`.

    Place this decorator below `bucket_options`, because it needs the `choice` that `bucket_options` creates.
    """

    @click.option(
        "--encryption-type",
        envvar="STRANDLINE_TIERING_ENCRYPTION_TYPE",
        metavar="TYPE",
        help=f"Server-side encryption of new objects in S3: {', '.join(ENCRYPTION_TYPES)}; default: that of the bucket.",
    )
    @click.option(
        "--encryption-key-id",
        envvar="STRANDLINE_TIERING_ENCRYPTION_KEY_ID",
        metavar="KEY",
        help="ARN, id or alias of the KMS key for new objects.",
    )
    @functools.wraps(command)
    def wrapped(
        *, choice: BucketChoice, encryption_type: str | None, encryption_key_id: str | None, **others: Any
    ) -> Any:
        try:
            encryption = Encryption.parse(choice.location.name, encryption_type, encryption_key_id)
        except ValueError as error:
            raise click.UsageError(f"--encryption-type and --encryption-key-id: {error}") from error
        return command(choice=replace(choice, encryption=encryption), **others)

    return wrapped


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
