"""Defines the command-line options for a schema registry and for key types.

Only the command line turns decoding on: the options have no environment variables, and no properties file can set them.
"""

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from strandline_cli.output import Command
from strandline_client.schemas.codec import Codec
from strandline_client.schemas.key_types import KEY_TYPES

registry_properties_option = click.option(
    "--schema-registry-properties",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Properties file with the registry's basic.auth.user.info and ssl.* settings.",
)
key_type_option = click.option(
    "--key-type",
    type=click.Choice(KEY_TYPES, case_sensitive=False),
    help="Type of keys that have no schema: text, a big-endian int (4 bytes) or long (8), or a uuid (16).",
)


def registry_options(purpose: str) -> Callable[[Command], Command]:
    """Return a decorator that adds the two registry options to a command. `purpose` is the help of `--schema-registry`.

    Instead of the options, the command gets the argument `codec`. It is a `Codec` for the registry, which is closed
    when the command returns, or None if the user named no registry.
    """

    def add(command: Command) -> Command:
        @functools.wraps(command)
        def run(
            *, schema_registry: str | None, schema_registry_properties: Path | None, **options: Any
        ) -> Any:
            if schema_registry is None:
                if schema_registry_properties is not None:
                    raise click.UsageError("--schema-registry-properties needs --schema-registry URL")
                return command(codec=None, **options)
            # This loads an HTTP client, which would slow down every start.
            from strandline_client.schemas.registry_settings import open_registry

            with Codec(open_registry(schema_registry, schema_registry_properties)) as codec:
                return command(codec=codec, **options)

        run = registry_properties_option(run)
        return click.option("--schema-registry", metavar="URL", help=purpose)(run)

    return add
