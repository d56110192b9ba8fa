"""`strandline produce`: writes each line or row of a file, pipe or terminal as a record, or a whole file as one record.

If the command fails halfway, the user must know which lines are in the topic, in order to resume without gaps or
duplicates. The input therefore passes through three steps that keep track of each record's line:

1. A *splitter* from the package `loading` cuts a stream into numbered lines, or into rows of CSV or JSON.
2. A *parser* from that package turns the bytes of a line into a `Record`. `Source` passes them on in blocks.
3. `_Writer` hands the record to librdkafka's producer, which queues it and later returns a *delivery report*.
   `produce_outcomes` collects these reports. The writer stops at the first failure, and prints what became of each
   line.

The command turns off librdkafka's delivery timeout and enforces the timeout itself. After its own timeout, librdkafka
would send the later records again with a new producer epoch, and the broker could not recognize them as duplicates.
This command stops instead.
"""

import codecs
import csv
import math
import re
import select
import shlex
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from types import MethodType
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from strandline_cli.client.admin.expiry import TopicExpiry
from strandline_cli.client.connection import TIMEOUT_S, Target
from strandline_cli.client.denials import advice, needs
from strandline_cli.client.lookups import all_topics, lookup_topic, no_topic
from strandline_cli.client.name_arguments import topic_argument
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.client.partitioners import MURMUR2, choose_partitioner
from strandline_cli.client.results import explain
from strandline_cli.commands.produce_outcomes import Outcome, Outcomes, outcome_of
from strandline_cli.commands.words import files, is_spelled
from strandline_cli.loading.csv_rows import Quoting
from strandline_cli.loading.csv_table import CsvOptions
from strandline_cli.loading.encoding import Encoder, encoder_options
from strandline_cli.loading.formats import CSV, JSON, LINES, choose_splitter
from strandline_cli.loading.json_records import json_reader
from strandline_cli.loading.lines import BINARY, MAX_RECORD_BYTES, read_whole
from strandline_cli.loading.model import Block, InputError, Line, Parser, Record
from strandline_cli.loading.parsers import encoding_reader, key_field_reader, line_reader
from strandline_cli.loading.source import STDIN, Source
from strandline_cli.loading.spool import SPOOL_BYTES, Spool
from strandline_cli.output import plural, printable, warn
from strandline_cli.progress_line import ProgressLine
from strandline_client.kafka.settings import allows_idempotence
from strandline_cluster.reports.wording import did_you_mean
from strandline_cluster.validation.quantity import duration_in_words

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Producer
    from confluent_kafka.admin import AdminClient

# The size of the producer's queue in KiB. It is twice the largest record, so that such a record always fits.
_QUEUE_KIB = 2 * MAX_RECORD_BYTES >> 10
_DELIMITER_NAMES = {"\\t": "\t", "tab": "\t", "comma": ",", "semicolon": ";", "pipe": "|", "space": " "}
# How much of the input --dry-run shows.
_PREVIEW_RECORDS = 5
_PREVIEW_BYTES = 1000
# With this number, librdkafka's partitioner chooses the partition.
_ANY_PARTITION = -1
# The number of metadata requests after which a topic that is still unknown counts as missing. A broker can report an
# unknown topic for a moment while it creates the topic automatically.
_TOPIC_POLLS = 10
# The pause between attempts to create a topic while too few brokers are running.
_BROKER_POLL_S = 0.5
# How long a pipe may stay empty before the command creates a missing topic without waiting for the first record.
_FIRST_INPUT_WAIT_S = 0.5
# How long a record may wait for its acknowledgement, unless the user sets one of `_TIMEOUT_SETTINGS`.
_DELIVERY_TIMEOUT_MS = 30_000
# librdkafka's two names for the delivery timeout.
_TIMEOUT_SETTINGS = ("delivery.timeout.ms", "message.timeout.ms")
# How often the delivery timeout is checked. No poll for delivery reports blocks for longer.
_TIMEOUT_CHECK_S = 0.1


def _delimiter(text: str) -> str:
    delimiter = _DELIMITER_NAMES.get(text.lower(), text)
    if not re.fullmatch(r'[^"\\\r\n] ?', delimiter):
        raise click.BadParameter("give one character other than a quote or a backslash, such as ';' or tab")
    return delimiter


def _columns(text: str) -> tuple[str, ...]:
    try:
        (cells,) = csv.reader([text], skipinitialspace=True, strict=True)
    except csv.Error:
        cells = []
    names = tuple(cell.strip() for cell in cells)
    if not names or not all(names) or len(set(names)) < len(names):
        raise click.BadParameter("give each column its own name, separated by commas, such as id,item,price")
    return names


@click.command()
@topic_argument
@click.option(
    "-f",
    "--filename",
    "names",
    multiple=True,
    metavar="FILE|-",
    shell_complete=files,
    help="File to read instead of standard input. Repeatable.",
)
@click.option(
    "--format",
    "input_format",
    type=click.Choice([LINES, CSV, JSON], case_sensitive=False),
    help="Send each line, each CSV row as a JSON object, or each element of a JSON array. Also reads gzip.",
)
@click.option(
    "--delimiter",
    type=_delimiter,
    metavar="CHARACTER",
    help="Delimiter of CSV, such as ';' or tab.  [default: detected]",
)
@click.option(
    "--quoting",
    type=click.Choice(Quoting, case_sensitive=False),
    help="How CSV cells contain delimiters, quotes and line breaks.  [default: rfc4180]",
)
@click.option(
    "--header-row",
    type=click.IntRange(0),
    metavar="NUMBER",
    help="CSV row that names the columns, or 0 for none. Earlier rows are skipped.  [default: detected]",
)
@click.option(
    "--columns",
    type=_columns,
    metavar="NAME,...",
    help="Names for a CSV file without a header, or in place of those in --header-row.",
)
@click.option("-k", "--key", help="Key for all records.")
@click.option(
    "--key-field", metavar="NAME", help="CSV column or top-level JSON field that has each record's key."
)
@click.option(
    "--key-separator",
    cls=Option,
    aliases=("-K",),
    metavar="TEXT",
    help=r"Separator between key and value in each line, such as : or \t.",
)
@click.option(
    "-H",
    "--header",
    "headers",
    multiple=True,
    metavar="NAME=VALUE",
    help="Header for all records. Repeatable.",
)
@click.option(
    "-p", "--partition", type=click.IntRange(0, 2**31 - 1), help="Partition to write to.  [default: by key]"
)
@click.option(
    "--json", "as_json", is_flag=True, help="Each line is an object, as `consume --json` prints it."
)
@click.option(
    "--encoding",
    metavar="NAME",
    help="Encoding of the text, such as cp1252; binary sends each line undecoded.",
)
@click.option(
    "--whole-file",
    is_flag=True,
    help="Send each file, or standard input, as one record with exactly its bytes.",
)
@click.option(
    "--allow-expired",
    is_flag=True,
    help="Also send records whose timestamp is older than the topic's retention.",
)
@click.option(
    "--dry-run", is_flag=True, help="Check all input and show its first records, without sending any."
)
@encoder_options
@cluster_options
@needs(topic="Write (and Create, if it does not exist)")
def produce(
    *,
    topic: str,
    others: Sequence[str],
    names: Sequence[str],
    input_format: str | None,
    delimiter: str | None,
    quoting: Quoting | None,
    header_row: int | None,
    columns: tuple[str, ...] | None,
    key: str | None,
    key_field: str | None,
    key_separator: str | None,
    headers: Sequence[str],
    partition: int | None,
    as_json: bool,
    encoding: str | None,
    whole_file: bool,
    allow_expired: bool,
    dry_run: bool,
    encoder: Encoder,
    target: Target,
) -> None:
    """Write records to a topic: one record per line or row of standard input or of files."""
    if others:
        raise click.UsageError(_explain_extra_argument(topic, others[0]))
    key_sources = [key is not None, key_separator is not None, as_json]
    if key_sources.count(True) > 1:
        raise click.UsageError(
            "--key, --key-separator and --json cannot be combined, because each of them sets the key"
        )
    if whole_file and (as_json or key_separator is not None or encoding not in (None, BINARY)):
        raise click.UsageError(
            "--whole-file sends bytes as they are; remove --json, --key-separator and --encoding"
        )
    if key_field is not None and (any(key_sources) or whole_file):
        raise click.UsageError(
            "--key-field sets the key; remove --key, --key-separator, --json and --whole-file"
        )
    has_rows = input_format in (CSV, JSON)
    _check_format(
        input_format,
        conflicts={
            "--whole-file": whole_file,
            "--key-separator": has_rows and key_separator is not None,
            "--encoding binary": has_rows and encoding == BINARY,
            "--json": as_json and input_format == CSV,
        },
    )
    _check_encoding(encoding)
    csv_options = CsvOptions(delimiter, quoting, header_row, columns)
    if input_format == CSV:
        encoder = encoder.for_cells()
    elif csv_options != CsvOptions():
        raise click.UsageError(
            "--delimiter, --quoting, --header-row and --columns apply only to CSV; add --format csv"
        )
    if header_row == 0 and columns is None:
        raise click.UsageError(
            "--header-row 0 means that the file has no header; name its fields with --columns"
        )
    parse = _choose_parser(
        key, key_field, key_separator, headers, encoder, as_json=as_json, has_rows=has_rows
    )
    sources = []
    for name in names or [STDIN]:
        if name != STDIN and (not Path(name).exists() or Path(name).is_dir()):
            raise click.ClickException(f"{name}: there is no such file")
        split = choose_splitter(
            input_format, encoding, has_key_separator=key_separator is not None, csv_options=csv_options
        )
        sources.append(Source(name, read_whole if whole_file else split, parse, has_rows))
    if dry_run:
        _preview(topic, sources)
    else:
        may_have_keys = any(key_sources) or key_field is not None
        _Writer(
            target, topic, partition, input_format, may_have_keys=may_have_keys, allow_expired=allow_expired
        ).run(sources)


def _choose_parser(
    key: str | None,
    key_field: str | None,
    key_separator: str | None,
    headers: Sequence[str],
    encoder: Encoder,
    *,
    as_json: bool,
    has_rows: bool,
) -> Parser:
    if key == "" and _is_rpk():
        key = None  # The command was spelled as in rpk, where an empty key means no key.
    common_headers = [_parse_header(text) for text in headers]
    if as_json:
        return json_reader(common_headers, encoder)
    if key_field is not None:
        return encoding_reader(key_field_reader(key_field, common_headers, has_rows=has_rows), encoder)
    return encoding_reader(line_reader(key, key_separator, common_headers), encoder)


def _preview(topic: str, sources: Sequence[Source]) -> None:
    """Parse all input, and print the first records of each source. Raises ClickException."""
    try:
        count = sum(map(_preview_source, sources))
    except (InputError, OSError) as error:
        raise click.ClickException(_explain_input_error(error)) from None
    click.echo(f"{plural(count, 'record')} would be sent to {topic} (dry run)")


def _preview_source(source: Source) -> int:
    """Print the first records, and return the number of all records."""
    count = 0

    def show(block: Block) -> None:
        nonlocal count
        for location, text, record in islice(block.entries(), max(0, _PREVIEW_RECORDS - count)):
            key = "" if record.key is None else f", key {_excerpt(record.key)}"
            click.echo(f"{printable(str(location))}{key}: {_excerpt(text)}")
        count += len(block.records)

    if source.prompt:
        click.echo(source.prompt, err=True)
    with source.open() as stream:
        source.read(stream, show)
    return count


def _excerpt(data: bytes) -> str:
    return printable(data[:_PREVIEW_BYTES]) + ("..." if len(data) > _PREVIEW_BYTES else "")


def _explain_input_error(error: InputError | OSError) -> str:
    if isinstance(error, OSError):
        return f"{error.filename or 'the input'} cannot be read: {error.strerror}"
    return str(error)


def _check_format(input_format: str | None, conflicts: Mapping[str, bool]) -> None:
    """Raise UsageError for an option that contradicts --format. `conflicts` tells whether each option does."""
    for option, is_conflict in conflicts.items():
        if input_format is not None and is_conflict:
            raise click.UsageError(
                f"--format {input_format} and {option} cannot be combined; remove one of them"
            )


def _connect(target: Target, admin: AdminClient, topic: str, description: Any, partitioner: str) -> Producer:
    """Return a producer, after checking that the topic exists and that the user may write to it.

    `description` is the result of `_describe`, so None means that the topic does not exist yet. The producer's first
    metadata request then makes the broker create the topic, if the cluster allows that. `partitioner` applies unless the
    user has set one. Raises ClickException.
    """
    settings = {
        "enable.idempotence": allows_idempotence(target.settings),
        "delivery.timeout.ms": 0,  # No limit, because `_Writer` enforces the timeout.
        "message.max.bytes": MAX_RECORD_BYTES + 4096,
        "partitioner": partitioner,
        "queue.buffering.max.kbytes": _QUEUE_KIB,
    }
    # The user's settings would override the ones above, so the user's timeout is kept away from librdkafka.
    if any(name in target.settings for name in _TIMEOUT_SETTINGS):
        other_settings = {
            name: value for name, value in target.settings.items() if name not in _TIMEOUT_SETTINGS
        }
        target = replace(target, settings=other_settings)
    producer = target.producer(topic, settings)
    _check_topic(producer, topic)
    if description is None:
        _print_creation_notice(admin, topic)
    _check_permission(topic, description or lookup_topic(admin, topic, with_permissions=True))
    return producer


def _delivery_timeout_s(settings: Mapping[str, str]) -> float:
    """Return how long a record may wait for its acknowledgement. As in librdkafka, 0 means no limit. Raises UsageError."""
    for name in _TIMEOUT_SETTINGS:
        if name not in settings:
            continue
        if not re.fullmatch(r"[0-9]{1,10}", settings[name].strip()):
            raise click.UsageError(f"{name}={settings[name]}: expected milliseconds, or 0 for no limit")
        timeout_ms = int(settings[name])
        return math.inf if timeout_ms == 0 else timeout_ms / 1000
    return _DELIVERY_TIMEOUT_MS / 1000


def _is_idle_pipe(stream: BinaryIO) -> bool:
    """Wait briefly for input, and return whether the stream is a pipe that has delivered nothing so far."""
    if stream.isatty() or stream.seekable():
        return False
    readable, _, _ = select.select([stream], [], [], _FIRST_INPUT_WAIT_S)
    return not readable


def _parse_header(text: str) -> tuple[str, str | bytes | None]:
    """Parse a --header such as "source=web" or "source:web" into a name and a value. Raises UsageError.

    The command can also be spelled as in kcat (`-P`) or rpk (`topic produce`). It then splits the text as that tool
    would.
    """
    if is_spelled("-P") and "=" not in text and text:
        return text, None  # kcat splits only at `=`, and sends a header without a value.
    if _is_rpk():
        # rpk splits at the first `:` or `=`, and strips both parts.
        pair = re.fullmatch(r"([^:=]+)[:=](.*)", text, re.DOTALL)
        if pair:
            return pair[1].strip(), pair[2].strip().encode()
    name, delimiter, value = text.partition("=" if "=" in text else ":")
    if not delimiter or not name:
        raise click.UsageError(f"--header {text}: expected NAME=VALUE")
    return name, value.encode()


def _is_rpk() -> bool:
    """Return whether the user typed rpk's spelling of this command, `topic produce`."""
    return is_spelled("topic", "produce")


def _check_encoding(encoding: str | None) -> None:
    if encoding and encoding != BINARY:
        try:
            codecs.lookup(encoding)
        except LookupError:
            raise click.UsageError(
                f"--encoding {encoding}: unknown; Windows files often have cp1252"
            ) from None


def _explain_extra_argument(topic: str, word: str) -> str:
    """Return advice for an argument after the topic, which the user probably meant as a file or as a record."""
    if Path(word).is_file():
        return f"to send a file's lines: strandline produce {topic} -f {shlex.quote(word)}; add --whole-file for one record"
    return f"records come from standard input: echo {shlex.quote(word)} | strandline produce {topic}"


def _print_creation_notice(admin: AdminClient, topic: str) -> None:
    """Tell the user that the topic was created, and name a similar topic in case the name was a typing error."""
    others = all_topics(admin).keys() - {topic}
    click.echo(printable(f"created topic {topic}{did_you_mean(topic, others)}"), err=True)


def _check_permission(topic: str, description: Any) -> None:
    """Raise ClickException if the topic's description shows that the user lacks the permission Write.

    Without this check, an idempotent producer would fail with a fatal error about the cluster resource, which points
    the user to the wrong ACL. If the broker reports no permissions at all, the check passes.
    """
    allowed = description.authorized_operations if description else None
    if allowed and "WRITE" not in {operation.name for operation in allowed}:
        raise click.ClickException(f"topic {topic}: {advice('TOPIC_AUTHORIZATION_FAILED')}")


def _check_topic(producer: Producer, topic: str) -> None:
    """Check that the topic exists or is being auto-created. Raises ClickException."""
    from confluent_kafka import KafkaError

    for _ in range(_TOPIC_POLLS):
        error = _request_topic(producer, topic)
        if error is None or error.code() == KafkaError.LEADER_NOT_AVAILABLE:
            return
        if error.code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise click.ClickException(f"topic {topic}: {explain(error)}")
        producer.poll(0.2)
    raise no_topic(producer, topic, advise_creation=True)


def _request_topic(producer: Producer, topic: str) -> KafkaError | None:
    """Request the topic's metadata, and return its error or None. The request can create the topic.

    A broker cannot create a topic while fewer brokers run than the default replication factor, for example while the
    cluster starts. This function retries in that case, and raises ClickException after about `TIMEOUT_S`.
    """
    from confluent_kafka import KafkaError

    for attempt in range(round(TIMEOUT_S / _BROKER_POLL_S)):
        error: KafkaError | None = producer.list_topics(topic, timeout=TIMEOUT_S).topics[topic].error
        if error is None or error.code() != KafkaError.INVALID_REPLICATION_FACTOR:
            return error
        if not attempt:
            click.echo(f"waiting for enough brokers to create topic {topic}", err=True)
        producer.poll(_BROKER_POLL_S)
    raise click.ClickException(
        f"topic {topic} cannot be created, because fewer brokers are running than the default replication factor; start "
        f"them, or run: strandline topics create {topic} --replicas 1"
    )


class _DeliveryFailedError(Exception):
    """Stops the reading of the input. `Outcomes` has the failure."""


class _Writer:
    """Sends the records of one command in order, and reports what became of them.

    The producer is created at once if the topic exists. Otherwise it is created as late as possible, because creating
    it also creates the topic, and input that is rejected should leave no empty topic behind.

    Everything runs in one thread. librdkafka calls `_on_delivery_report` only while the producer is polled or flushed,
    so `self._outcomes.failures` can grow during any such call.
    """

    def __init__(
        self,
        target: Target,
        topic: str,
        partition: int | None,
        input_format: str | None = None,
        *,
        may_have_keys: bool = True,
        allow_expired: bool = False,
    ) -> None:
        from confluent_kafka import KafkaException

        self._kafka_exception = KafkaException
        """The exception class, kept here because this module imports confluent_kafka only on demand."""
        self._target = target
        self._admin = target.admin()
        self._producer: Producer | None = None
        """The producer, once `run` or `_ensure_producer` has created it."""
        self._expiry = TopicExpiry(self._admin, topic)
        self._allow_expired = allow_expired
        self._progress = ProgressLine()
        self._topic = topic
        self._input_format = input_format
        self._partition = _ANY_PARTITION if partition is None else partition
        self._needs_hash = may_have_keys and partition is None and "partitioner" not in target.settings
        self._hash_problem: str | None = None
        """Why no hash is known. Only a record with a key fails for that reason."""
        self._warn_about_partition_field = partition is None
        """True while the warning applies and has not been considered yet."""
        self._outcomes = Outcomes()
        self._timeout_s = _delivery_timeout_s(target.settings)
        self._next_timeout_check_at = 0.0

    def _ensure_producer(self) -> Producer:
        """Return the producer. If there is none yet, the topic was missing, and this call creates both."""
        if self._producer is None:
            self._producer = _connect(self._target, self._admin, self._topic, None, MURMUR2)
        return self._producer

    def _choose_partitioner(self, partition_count: int) -> str:
        """Return the partitioner for an existing topic. If none fits, set `_hash_problem`."""
        if self._needs_hash:
            try:
                return choose_partitioner(self._target, self._admin, self._topic, partition_count)
            except click.ClickException as error:
                self._hash_problem = error.message
        return MURMUR2

    def run(self, sources: Sequence[Source]) -> None:
        """Send the records of all files, wait for their delivery reports, and print how many were written.

        All sources are checked first, as far as possible. Sending stops at the first record that cannot be parsed or
        written. The records that were sent before it are still awaited, and then a ClickException describes the result.
        """
        description = lookup_topic(self._admin, self._topic, with_permissions=True)
        if description:
            partitioner = self._choose_partitioner(len(description.partitions))
            self._producer = _connect(self._target, self._admin, self._topic, description, partitioner)
        else:
            self._target.warn_about_deleted([self._topic])
        input_problem = ""
        try:
            checks = [source.check(self._progress, SPOOL_BYTES // len(sources)) for source in sources]
            for entry in filter(None, (checked.oldest for checked in checks)):
                self._reject_expired(entry.record, entry.location)
            for source, checked in zip(sources, checks, strict=True):
                if self._outcomes.failures:
                    break
                if checked.spool is None:
                    self._send_source(source)
                else:
                    self._send_spool(checked.spool)
            self._ensure_producer()  # Empty input also creates the topic.
        except KeyboardInterrupt:
            # Ctrl-C is the normal way to end input from a terminal or `tail -f`, but it leaves a file incomplete.
            # It also drops the rows that were read ahead.
            if any(source.name != STDIN or source.has_rows for source in sources):
                last_line = self._outcomes.last_line
                input_problem = "stopped" if last_line is None else f"stopped after {last_line}"
        except (InputError, OSError) as error:
            input_problem = _explain_input_error(error)
        try:
            self._wait_for_outcomes()
        except KeyboardInterrupt:
            self._abandon("stopped")
        self._progress.clear()
        self._report(input_problem)

    def _report(self, input_problem: str) -> None:
        """Print the number of written records, or raise ClickException if a part of the input was not written.

        `input_problem` says why the input was not read to its end, and is empty if it was.
        """
        outcomes = self._outcomes
        written = outcomes.written_count
        count = f"{plural(written, 'record')} written to {self._topic}"
        if outcomes.failures:
            lines = [f"{outcomes.headline()} ({count})"]
            if input_problem:
                lines.append(input_problem)
            lines.extend(outcomes.details())
            # Even after a timeout, this must not be a NoResponseError. That error advises the user to try again, which
            # would store the written records twice.
            raise click.ClickException("\n  ".join(lines))
        if input_problem:
            lines = [f"{input_problem} ({count})"]
            if self._input_format in (CSV, JSON) and written:
                lines.append(f"written: everything up to and including {outcomes.last_line}")
                header = "the header and " if self._input_format == CSV else ""
                lines.append(f"to resume, send only {header}the later rows")
            raise click.ClickException("\n  ".join(lines))
        click.echo(count)

    def _send_spool(self, spool: Spool) -> None:
        """Send the records of a checked file until a delivery fails."""
        with suppress(_DeliveryFailedError):
            for block in spool.blocks():
                self._send_block(block)

    def _send_source(self, source: Source) -> None:
        """Send the records of one file until a delivery fails. Raises InputError with the location of an invalid line."""
        if source.prompt:
            click.echo(source.prompt, err=True)
            self._progress = ProgressLine(is_wanted=False)
        with source.open() as stream:
            if self._producer is None and _is_idle_pipe(stream):
                # A script may wait for the topic, or for an error, before it sends any input. Waiting for the first
                # record would then block both sides.
                self._ensure_producer()
            with suppress(_DeliveryFailedError):
                source.read(stream, self._send_block)

    def _send_block(self, block: Block) -> None:
        """Put records into the producer's queue, waiting for room if necessary.

        Raises InputError for a record that must not be sent, and _DeliveryFailedError after a failure.
        """
        producer = None
        # This loop is most of the command's CPU time, so an ordinary record passes it with as few calls as possible.
        add, on_report, locate = self._outcomes.add, self._on_delivery_report, block.locate
        for line_number, record in zip(block.numbers, block.records, strict=True):
            value, key, headers, timestamp, names_partition = record
            if timestamp or names_partition or self._hash_problem is not None:
                self._check(record, locate(line_number))
            if producer is None:
                producer = self._ensure_producer()
                # This reveals the failures that have happened while the command waited for input.
                self._poll(producer, 0)
            if self._outcomes.failures:
                raise _DeliveryFailedError
            number = add(locate, line_number, time.monotonic())
            on_delivery = MethodType(on_report, number)  # This works like `partial`, at a third of the cost.
            while True:
                try:
                    if headers or timestamp:
                        options: Any = {"timestamp": timestamp, "headers": headers}
                        producer.produce(self._topic, value, key, self._partition, on_delivery, **options)
                    else:
                        producer.produce(self._topic, value, key, self._partition, on_delivery)
                    break
                except BufferError:
                    self._wait_for_room(producer, number)
                except self._kafka_exception as error:
                    self._fail(number, Outcome.NOT_WRITTEN, error.args[0])
                    raise _DeliveryFailedError from None

    def _check(self, record: Record, location: Line) -> None:
        """Raise InputError for a record that must not be sent, and warn about a field that is ignored."""
        if record.key is not None and self._hash_problem is not None:
            raise InputError(f"{location} has a key, but {self._hash_problem}")
        if record.names_partition:
            self._warn_about_ignored_partition()
        self._reject_expired(record, location)

    def _wait_for_room(self, producer: Producer, number: int) -> None:
        """Wait for deliveries, because the queue is too full for the record `number`. Raises _DeliveryFailedError."""
        self._poll(producer, _TIMEOUT_CHECK_S)
        if self._outcomes.failures:
            self._outcomes.fail(number, Outcome.NOT_WRITTEN, "an earlier record has failed")
            raise _DeliveryFailedError

    def _wait_for_outcomes(self) -> None:
        while self._producer is not None and self._outcomes.has_pending:
            self._poll(self._producer, _TIMEOUT_CHECK_S, flush=True)

    def _poll(self, producer: Producer, wait_s: float, *, flush: bool = False) -> None:
        """Collect delivery reports for up to `wait_s`, and give up on all pending records if the oldest has timed out.

        `flush` is for the end of the input. It makes the producer send its queue without waiting for further records.
        """
        self._show_progress()
        try:
            if not flush:
                producer.poll(wait_s)
            elif producer.flush(wait_s) == 0:
                # The queue is empty, so no more reports will arrive. A record is still pending only if Ctrl-C has
                # interrupted its send or its delivery report.
                self._outcomes.abandon("stopped")
        except self._kafka_exception as error:  # a fatal error of the idempotent producer
            self._abandon(explain(error.args[0]))
        now = time.monotonic()
        if now < self._next_timeout_check_at:
            return
        self._next_timeout_check_at = now + _TIMEOUT_CHECK_S
        if self._outcomes.longest_wait_s(now) > self._timeout_s:
            next_step = self._target.unreachable() or "; check the brokers with: strandline status"
            self._abandon(f"no acknowledgement within {self._timeout_s:g} s{next_step}")

    def _abandon(self, reason: str) -> None:
        """Stop waiting for the pending records, and drop those that are still in the producer's queue.

        All of them get the outcome unknown. Even a queued record may have reached the broker, and be waiting for a
        retry.
        """
        self._outcomes.abandon(reason)
        if self._producer is not None:
            self._producer.purge(blocking=False)

    def _show_progress(self) -> None:
        if self._progress.is_due():
            self._progress.show(f"{plural(self._outcomes.written_count, 'record')} written")

    def _reject_expired(self, record: Record, location: Line) -> None:
        """Raise InputError for a record that retention would delete at once, unless the user allows it."""
        if not record.timestamp or self._allow_expired:
            return
        self._ensure_producer()  # A new topic's retention is known only once it exists.
        if self._expiry.has_expired(record.timestamp):
            raise InputError(
                f"{location} is older than the topic's retention of {duration_in_words(self._expiry.retention_ms)}, "
                f'so it would be deleted at once; remove its "timestamp", add --allow-expired, or first run: '
                f"strandline topics alter {self._topic} --config retention.ms=-1"
            )

    def _warn_about_ignored_partition(self) -> None:
        """Warn once about a record that names a partition, because it may reach another one."""
        if self._warn_about_partition_field:
            self._warn_about_partition_field = False
            if not self._has_one_partition():
                warn(
                    'the field "partition" is ignored, and the key chooses the partition; to choose one, use --partition'
                )

    def _has_one_partition(self) -> bool:
        """Return whether the topic is known to have one partition. This waits for a topic that is being created."""
        deadline = time.monotonic() + TIMEOUT_S
        with suppress(self._kafka_exception):  # The record's delivery reports the failure.
            while time.monotonic() < deadline:
                metadata = self._ensure_producer().list_topics(self._topic, timeout=TIMEOUT_S)
                partitions = metadata.topics[self._topic].partitions
                if partitions:
                    return len(partitions) == 1
                self._ensure_producer().poll(0.1)
        return False

    def _on_delivery_report(self, number: int, error: KafkaError | None, _: object) -> None:
        if error is None:
            self._outcomes.acknowledge(number)
        else:
            self._fail(number, outcome_of(error.name()), error)

    def _fail(self, number: int, outcome: Outcome, error: KafkaError) -> None:
        reason = explain(error)
        # Strandline rejects a write to a mirrored topic with this error, and uses it for no other write. librdkafka
        # drops the broker's explanation, so it is added here.
        if error.name() == "POLICY_VIOLATION":
            reason += "; a mirror copies this topic, so write to its source, or promote it"
        self._outcomes.fail(number, outcome, reason)
