"""`strandline export`: writes the committed records of a topic to a Parquet file.

The records come from one of two *sources*. By default, the command fetches them from running brokers. With --bucket, it
reads the segments in the bucket of tiered storage. That needs no broker, but lacks the records that have not been
uploaded yet. Both sources have the same interface, and are passed around as an `OpenSource`, which is a function that
opens one.

This module checks the options, shows the progress and prints the result. The package `strandline_workers.export` reads,
decodes and writes the records. It needs pyarrow, which is an optional dependency, so those modules are imported only
after `require_arrow` has confirmed that pyarrow is installed.
"""

import contextlib
import functools
import signal
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

import click

from strandline_cli.client.connection import Target
from strandline_cli.client.name_arguments import topic_argument
from strandline_cli.client.options import CLUSTER_PARAMETERS, Option, cluster_options
from strandline_cli.client.positions import PositionType
from strandline_cli.client.schema_options import registry_properties_option
from strandline_cli.commands.tier_bucket import ACCESS_OPTIONS
from strandline_cli.export_choices import KEY_FORMATS, VALUE_FORMATS, bucket_source, cluster_source
from strandline_cli.output import Command, format_table, printable, warn_each
from strandline_cli.progress_line import ProgressLine
from strandline_cli.store.bucket import BucketChoice
from strandline_client.reading.positions import Kind, Position
from strandline_client.schemas.registry_settings import open_registry
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time
from strandline_workers.extras import require_arrow

if TYPE_CHECKING:
    import pyarrow as pa

    from strandline_client.reading.source import OpenSource
    from strandline_workers.export.ranges import Plan
    from strandline_workers.export.reader import Decoding, TopicReader
    from strandline_workers.export.row_errors import ErrorRow

_BUCKET_PARAMETERS: Final = (
    "cluster",
    "endpoint_url",
    "region",
    "path_style",
    "ca_file",
    "credentials_directory",
)
"""The options that apply only with --bucket, by their parameter names."""
_OTHER_SUFFIXES: Final = (
    ".csv",
    ".tsv",
    ".txt",
    ".json",
    ".jsonl",
    ".ndjson",
    ".avro",
    ".orc",
    ".arrow",
    ".feather",
    ".xlsx",
    ".gz",
)
"""The endings of file names from which a user would expect another format than Parquet."""
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGHUP)


def _source_options(command: Command) -> Command:
    """Add the options of both sources to a command, and reject a mix of them.

    Instead of these options, the command receives `choose_source`, a function that returns the selected source. The
    command calls it after it has checked its other arguments.
    """

    @functools.wraps(command)
    def run(*, target: Target, bucket: str | None, **options: Any) -> Any:
        access = {name: options.pop(name) for name in _BUCKET_PARAMETERS}
        if bucket is None:
            _reject_on_command_line(_BUCKET_PARAMETERS, "needs --bucket")
            return command(choose_source=functools.partial(cluster_source, target), **options)
        _reject_on_command_line(CLUSTER_PARAMETERS, "selects brokers, so it cannot be combined with --bucket")
        if not bucket:
            raise click.UsageError(
                "--bucket is empty; name a bucket, or remove the option to read from the brokers"
            )
        cluster_id = access.pop("cluster")
        choice = BucketChoice(bucket, data_dir=target.data_dir, **access)
        return command(choose_source=functools.partial(bucket_source, choice, cluster_id), **options)

    for option in (
        *ACCESS_OPTIONS,
        click.option(
            "--cluster", type=click.UUID, metavar="ID", help="The cluster to read, if the bucket has several."
        ),
        # `strandline tier` also takes its bucket from an environment variable. An export does not, because a forgotten
        # variable would silently select a source that lacks the newest records.
        click.option("--bucket", metavar="DIR|URL", help="Read from this bucket instead of the brokers."),
    ):
        run = option(run)
    return cluster_options(run)


def _reject_on_command_line(names: Sequence[str], problem: str) -> None:
    """Raise UsageError if the user typed an option for one of these parameters. `problem` completes the message.

    A value from an environment variable is tolerated, because it may be meant for other commands.
    """
    ctx = click.get_current_context()
    for parameter in ctx.command.params:
        is_on_command_line = (
            ctx.get_parameter_source(parameter.name or "") is click.core.ParameterSource.COMMANDLINE
        )
        if parameter.name in names and is_on_command_line:
            raise click.UsageError(f"{parameter.opts[-1]} {problem}")


class _ExportCommand(click.Command):
    """Adds FILE to the usage line. The command receives the file among the arguments after the topic, in `others`."""

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "FILE"]


@click.command(cls=_ExportCommand)
@topic_argument
@click.option(
    "--from",
    "start",
    type=PositionType(),
    metavar="beginning|OFFSET|TIME",
    help="Start position. -10 is the last ten records per partition; 15m is 15 minutes ago.  [default: beginning]",
)
@click.option(
    "--to",
    "end",
    cls=Option,
    aliases=("--until",),
    type=PositionType(),
    metavar="end|OFFSET|TIME",
    help="End position, which is excluded, in the same format as --from.  [default: the current end]",
)
@click.option(
    "-p",
    "--partition",
    "partitions",
    type=click.IntRange(0),
    multiple=True,
    help="Read this partition only. Repeatable.",
)
@click.option(
    "--values",
    type=click.Choice(VALUE_FORMATS, case_sensitive=False),
    help="Format of the values.  [default: bytes, or the registry's schemas]",
)
@click.option(
    "--keys",
    cls=Option,
    aliases=("--key-type",),
    type=click.Choice(KEY_FORMATS, case_sensitive=False),
    help="Format of the keys. int, long and uuid have 4, 8 and 16 bytes.  [default: bytes, or the registry's schemas]",
)
@click.option(
    "--schema",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Give JSON the types that it has in this earlier export.  [default: those of the first 10,000 records]",
)
@click.option(
    "--ignore-unknown-fields",
    is_flag=True,
    help="Drop fields that the types lack, without an error in their rows.",
)
@click.option(
    "--spark-types",
    is_flag=True,
    help="Write only types that Spark reads: times of day as text, and nanoseconds cut to microseconds.",
)
@click.option(
    "--schema-registry", metavar="URL", help="Decode Avro, Protobuf and JSON Schema with this registry."
)
@registry_properties_option
@_source_options
def export(
    topic: str,
    others: Sequence[str],
    start: Position | None,
    end: Position | None,
    partitions: Sequence[int],
    choose_source: Callable[[], OpenSource],
    **decoding_options: Any,
) -> None:
    """Write the committed records of a topic to a Parquet file, with one row for each record.

    A record keeps every field that fits. If anything is left out, its row also has the error and the bytes. If records
    are missing, the command fails. FILE is replaced only when the export is complete.
    """
    if len(others) != 1:
        raise click.UsageError(
            f"name one topic and one file, as in: strandline export {topic} {topic}.parquet"
        )
    try:
        require_arrow()
    except ModuleNotFoundError as error:
        raise click.ClickException(str(error)) from None
    from strandline_workers.export import parquet
    from strandline_workers.export.ranges import Selection
    from strandline_workers.export.reader import TopicReader

    if others[0].endswith("/"):  # Path would drop the slash.
        raise click.UsageError(f"{others[0]} names a directory; name a file such as records.parquet")
    path = Path(others[0])
    parquet.check_destination(path)
    decoding = _choose_decoding(**decoding_options)
    selection = Selection(
        topic, start or Position(Kind.BEGINNING), end or Position(Kind.END), partitions or None
    )
    reader = TopicReader(choose_source(), selection, decoding)
    if click.get_current_context().params["bucket"] is not None:
        _print_bucket_ends(reader.plan)
    warn_each([*reader.warnings, *_file_warnings(path, reader.schema)])
    totals = _Totals()
    with _exit_on_signals(), contextlib.closing(_read_with_progress(reader, totals)) as batches:
        parquet.write_file(path, reader.schema, batches)
    click.echo(
        printable(
            f"wrote {plural(totals.rows, 'row', ',')} to {path}, with {plural(totals.errors.total, 'error', ',')}"
        )
    )
    warn_each(totals.warnings())


def _file_warnings(path: Path, schema: pa.Schema) -> Iterator[str]:
    """Yield the reasons why another program may reject the file."""
    from strandline_client.schemas.columnar.spark import find_unreadable

    if path.suffix.lower() in _OTHER_SUFFIXES:
        yield f"{path} will be a Parquet file despite its name; name it *.parquet, and convert it with DuckDB"
    field = find_unreadable(schema)
    if field is not None:
        yield f"Spark cannot read a file that has {field}; for Spark, add --spark-types"


def _choose_decoding(
    keys: str | None,
    values: str | None,
    schema: Path | None,
    schema_registry: str | None,
    schema_registry_properties: Path | None,
    *,
    ignore_unknown_fields: bool,
    spark_types: bool,
) -> Decoding:
    """Return how keys and values become columns, according to the options. Raises UsageError.

    `schema` is an earlier export. JSON then gets the column types of that file, so that both files can be queried
    together.
    """
    from strandline_workers.export.parquet import read_column_type
    from strandline_workers.export.reader import Decoding

    if schema_registry is None and schema_registry_properties is not None:
        raise click.UsageError("--schema-registry-properties needs --schema-registry URL")
    if schema is not None and "json" not in (keys, values):
        raise click.UsageError("--schema needs --values json or --keys json")
    key_type = None
    value_type = None
    registry = None
    if schema is not None and keys == "json":
        key_type = read_column_type(schema, "key")
    if schema is not None and values == "json":
        value_type = read_column_type(schema, "value")
    if schema_registry is not None:
        registry = open_registry(schema_registry, schema_registry_properties)
    return Decoding(keys, values, key_type, value_type, registry, ignore_unknown_fields, spark_types)


def _print_bucket_ends(plan: Plan) -> None:
    """Print each partition's end in the bucket and the time of its upload, which show how recent the export is."""
    table = []
    for partition, state in plan.snapshot.partitions.items():
        written = "nothing uploaded" if state.uploaded_at_ms is None else format_time(state.uploaded_at_ms)
        table.append((str(partition), str(state.extent.end), written))
    click.echo(format_table(("PARTITION", "END-IN-BUCKET", "WRITTEN"), table), err=True)


class _Totals:
    """The numbers for the command's last messages, summed over the batches that have been written."""

    def __init__(self) -> None:
        from strandline_workers.export.row_errors import RowErrors

        self.rows = 0
        self.errors = RowErrors()
        self._first_error: ErrorRow | None = None
        self._first_unknown_field: ErrorRow | None = None

    def add(self, batch: pa.RecordBatch) -> None:
        from strandline_client.schemas.columnar.json_unknown import ADVICE
        from strandline_workers.export.row_errors import first_error

        self.rows += len(batch)
        self.errors.add(batch)
        self._first_error = self._first_error or first_error(batch)
        self._first_unknown_field = self._first_unknown_field or first_error(batch, ADVICE)

    def warnings(self) -> Iterator[str]:
        """Describe the rows with errors, without the values of their records."""
        from strandline_workers.export.row_errors import cause_of

        if row := self._first_error:
            yield f"rows with errors: {self.errors.describe()}"
            yield (
                "the columns error and raw show what was not decoded; the first is "
                f"offset {row.offset} in partition {row.partition}: {cause_of(row.error)}"
            )
        if row := self._first_unknown_field:
            yield (
                f"for a schema with the unknown field, export with --partition {row.partition} --from {row.offset} and "
                "without --schema, and pass that file as --schema; or add --ignore-unknown-fields"
            )


def _read_with_progress(reader: TopicReader, totals: _Totals) -> Generator[pa.RecordBatch]:
    """Yield the reader's batches of rows, add each to `totals`, and show the progress on a terminal.

    The reader's warnings are printed at the end, when they cannot be mixed into the progress line.
    """
    offset_count = sum(map(len, reader.plan.ranges.values()))
    progress = ProgressLine()
    warnings: list[str] = []
    try:
        with contextlib.closing(reader.stream(warnings.append)) as chunks:
            for batch, offsets_read in chunks:
                yield batch
                totals.add(batch)
                if progress.is_due():
                    progress.show(f"{100 * offsets_read // offset_count}% read, {totals.rows:,} rows written")
    finally:
        progress.clear()
    warn_each(warnings)


@contextlib.contextmanager
def _exit_on_signals() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into SystemExit while the block runs.

    By default, these signals end the process at once, which would leave the export's temporary file behind. An
    exception lets the writer remove the file.
    """

    def stop(number: int, _frame: FrameType | None) -> None:
        raise SystemExit(128 + number)  # Shells report a process that a signal has ended with this code.

    handled = []
    # Only the main thread may set handlers. A signal that is ignored or already handled keeps its handler.
    if threading.current_thread() is threading.main_thread():
        handled = [number for number in _STOP_SIGNALS if signal.getsignal(number) == signal.SIG_DFL]
    for number in handled:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, signal.SIG_DFL)
