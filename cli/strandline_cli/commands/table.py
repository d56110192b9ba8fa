"""`strandline table run`: writes a topic to an Iceberg table, exactly once, from the user's own process.

A Table manifest names the topic and the table. The *writer* (`strandline_workers.table.writer`) reads the records, converts
them to rows and commits them to the table. It blocks until it is told to stop, and it retries after failures of the
cluster or the catalog. This module gives the writer what it needs to run in a terminal:

- functions that read the properties files, so that a running writer can pick up new credentials;
- a log on standard error;
- an event that SIGINT and SIGTERM set, so that the writer commits its rows before it exits.

On Kubernetes, a pod runs the same writer with the hidden command `serve` from `table_resource`.
"""

import contextlib
import functools
import logging
import threading
from collections.abc import Iterator
from pathlib import Path

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.options import cluster_options, endpoint_loader
from strandline_cli.client.schema_options import registry_properties_option
from strandline_cli.commands.manifest_file import read_manifest
from strandline_cli.commands.stop_signals import stop_on_signals
from strandline_cli.commands.table_resource import serve
from strandline_cli.commands.words import Commands
from strandline_cli.output import printable, warn
from strandline_client.errors import CommandError
from strandline_client.kafka import settings as client_settings
from strandline_cluster.model.table import TableIdentity, TableSpec, TableSpecError, TableStatus
from strandline_cluster.reports.wording import plural
from strandline_workers.extras import require_iceberg
from strandline_workers.table.access import Access

logger = logging.getLogger("strandline_workers.table")


@click.group(cls=Commands)
def table() -> None:
    """Write a topic to an Iceberg table, exactly once."""


table.add_command(serve)


@table.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--catalog-properties",
    type=click.Path(path_type=Path),
    metavar="FILE",
    required=True,
    help="Properties file with pyiceberg's uri, warehouse and credentials.",
)
@registry_properties_option
@click.option("--once", is_flag=True, help="Commit the records up to the topic's current end, and exit.")
@cluster_options
def run(
    file: Path, catalog_properties: Path, schema_registry_properties: Path | None, once: bool, target: Target
) -> None:
    """Run the Table manifest in FILE until interrupted. The table and its namespace are created if they are missing.

    If the writer stalls, it logs why and keeps checking. With --once, it fails instead.
    """
    manifest = read_manifest(file, "Table")
    try:
        spec = TableSpec.from_manifest(manifest)
        identity = TableIdentity.from_manifest(manifest)
    except TableSpecError as error:
        raise click.ClickException(f"{file}: {error}") from None
    # The Iceberg libraries are optional. This check explains how to install them, so it precedes the imports that need
    # them.
    require_iceberg()
    from strandline_workers.table.catalog import check_properties
    from strandline_workers.table.writer import write_table

    check_properties(_read_catalog_properties(catalog_properties))
    access = Access(
        endpoint_loader(target),
        functools.partial(_read_catalog_properties, catalog_properties),
        schema_registry_properties,
    )
    stop = threading.Event()
    # A first signal causes a last commit. A second one is safe too, because the next run continues after the last commit.
    with _log_to_stderr(logging.WARNING if once else logging.INFO), stop_on_signals(stop):
        # The callback would receive each intermediate status. This command needs only the log and the final status.
        status = write_table(spec, identity, access, stop, lambda _: None, once=once)
    if once:
        _print_result(spec, status, is_interrupted=stop.is_set())


def _read_catalog_properties(path: Path) -> dict[str, str]:
    try:
        return client_settings.read_properties(path)
    except ValueError as error:
        raise CommandError(f"{path}: {error}") from None


def _print_result(spec: TableSpec, status: TableStatus, *, is_interrupted: bool) -> None:
    """Print the result of --once. Raises ClickException or Abort if a problem or a signal ended the writer early."""
    for note in status.notes:
        warn(note.message)
    if status.problem is not None:
        raise click.ClickException(f"{status.problem.reason}: {status.problem.message}")
    if is_interrupted:
        raise click.Abort
    rows = plural(status.rows or 0, "row", ",")
    click.echo(f"{spec.table} has {rows}, {status.error_rows or 0:,} with errors")
    for partition, offset in status.open_transactions:
        warn(f"an open transaction holds back {spec.topic}-{partition} from offset {offset} on")


class _PrintableFormatter(logging.Formatter):
    """Escapes control characters, because a log message may quote untrusted records and responses."""

    def format(self, record: logging.LogRecord) -> str:
        return printable(super().format(record))


@contextlib.contextmanager
def _log_to_stderr(level: int) -> Iterator[None]:
    handler = logging.StreamHandler()
    handler.setFormatter(_PrintableFormatter("%(asctime)s %(message)s", "%Y-%m-%d %H:%M:%S"))
    logger.addHandler(handler)
    logger.setLevel(level)
    try:
        yield
    finally:
        logger.removeHandler(handler)
