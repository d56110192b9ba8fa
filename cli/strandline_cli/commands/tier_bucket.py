"""Lets a command name a bucket with options.

The commands of `strandline tier` and `strandline export` access the tiered storage bucket without a broker, so they
need its location and credentials themselves. The decorator `bucket_options` adds the options, and passes their values as
one `BucketChoice`. A command that writes objects also has `encryption_options`.

The options default to the environment variables of a broker, so the commands need no options in a broker's pod. Without
any bucket, they use that of the local cluster in --data-dir.
"""

import functools
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from strandline_cli.output import Command
from strandline_cli.store.bucket import BucketChoice
from strandline_cli.store.opening import dir_option
from strandline_tiered.stores.bucket_url import URL_FORMS
from strandline_tiered.stores.encryption import ENCRYPTION_TYPES, Encryption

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


def access_options(command: Command) -> Command:
    """Add the options that say how to reach a bucket. Their parameters are named like the fields of `BucketChoice`."""
    for option in ACCESS_OPTIONS:
        command = option(command)
    return command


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
        dir_option,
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
