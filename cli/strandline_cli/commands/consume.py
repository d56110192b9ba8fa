r"""`strandline consume`: prints records as lines of text or JSON.

Records are untrusted input. On a terminal, control characters and invalid UTF-8 are escaped, as in `\xff`. A file or a
pipe receives the exact bytes.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.connection import (
    RECORD_TIMEOUT_S,
    TIMEOUT_S,
    NoResponseError,
    Option,
    Target,
    check_name,
    cluster_options,
    explain,
    find_topic,
    is_end,
    names_of,
    read_headers,
    topic_argument,
)
from strandline_cli.client.counting import find_older, locate
from strandline_cli.client.denials import needs
from strandline_cli.client.offsets import name_offsets
from strandline_cli.client.positions import (
    Kind,
    Partition,
    Position,
    PositionType,
    list_offsets,
)
from strandline_cli.commands.consume_losses import GapWatch, watch_group_start, watch_start
from strandline_cli.commands.words import has_option
from strandline_cli.output import printable, warn
from strandline_cli.progress_line import ProgressLine
from strandline_cli.schemas import key_types
from strandline_cli.schemas.options import key_type_option, registry_options
from strandline_cli.schemas.records import Decoder, Part, json_line
from strandline_cluster.validation.quantity import format_time

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

    from strandline_cli.schemas.codec import Codec

COLUMNS = ("partition", "offset", "time", "key", "headers")
_POLL_S = 0.2
_MAX_WARNINGS = 20
# Placeholder partition until the group's first assignment arrives.
_UNKNOWN = -1


class _Columns(click.ParamType[tuple[str, ...]]):
    name = "columns"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Parse a list such as `key,offset`."""
        from strandline_cluster.validation.schema import did_you_mean

        if isinstance(value, tuple):
            return value
        # The value is always printed.
        words = [word for part in value.split(",") if (word := part.strip().lower()) != "value"]
        if words == ["all"]:
            return COLUMNS
        for word in words:
            if word not in COLUMNS:
                self.fail(
                    f"{word!r}{did_you_mean(word, COLUMNS)} is not one of {', '.join(COLUMNS)}, all",
                    param,
                    ctx,
                )
        return tuple(column for column in COLUMNS if column in words)


@click.command()
@topic_argument
@click.option(
    "--from",
    "start",
    cls=Option,
    aliases=("--offset", "-o"),
    type=PositionType(),
    metavar="beginning|end|OFFSET|TIME",
    help="Start position. -10 is the last ten records per partition; 15m is 15 minutes ago.  [default: beginning]",
)
@click.option(
    "--to",
    "end",
    cls=Option,
    aliases=("--until",),
    type=PositionType(),
    metavar="end|OFFSET|TIME",
    help="End position, in the same format as --from.  [default: the current end]",
)
@click.option("--from-beginning", is_flag=True, hidden=True)
@click.option("-e", "--exit", "ends", is_flag=True, hidden=True, expose_value=False)
@click.option("-f", "--follow", is_flag=True, help="Wait for new records until Ctrl-C.")
@click.option(
    "-n",
    "--count",
    cls=Option,
    aliases=("-c", "--num", "--max-messages"),
    type=click.IntRange(1),
    help="Stop after this many records.",
)
@click.option("-p", "--partition", type=click.IntRange(0), help="Read this partition only.")
@click.option("-k", "--key", help="Print only records with this key.")
@click.option(
    "-H",
    "--header",
    "headers",
    multiple=True,
    metavar="NAME[=VALUE]",
    help="Print only records with this header. Repeatable.",
)
@click.option(
    "--show",
    type=_Columns(),
    default=(),
    metavar="COLUMN,...",
    help=f"Also print {', '.join(COLUMNS)}, or all.",
)
@click.option("--json", "as_json", is_flag=True, help="Print each record as a JSON object with all fields.")
@click.option(
    "-g",
    "--group",
    shell_complete=names_of("groups"),
    help="Join this consumer group, resume from its offsets, and commit progress.",
)
@key_type_option
@registry_options("Print Avro, Protobuf and JSON Schema records as JSON, with the schemas of this registry.")
@cluster_options
@needs(topic="Read", group="Read")
def consume(
    topic: str,
    others: Sequence[str],
    start: Position | None,
    end: Position | None,
    from_beginning: bool,
    follow: bool,
    count: int | None,
    partition: int | None,
    key: str | None,
    headers: Sequence[str],
    show: tuple[str, ...],
    as_json: bool,
    group: str | None,
    key_type: str | None,
    codec: Codec | None,
    target: Target,
) -> None:
    """Read records from a topic up to its current end, or continuously with --follow."""
    if others:
        raise click.UsageError(f"consume reads one topic; unexpected argument {others[0]!r}")
    check_name("group", group)
    if group and (start or end or from_beginning or partition is not None):
        raise click.UsageError(
            f"a group resumes from its offsets; to move it: strandline groups reset {group} --topic {topic} --to beginning"
        )
    if follow and end:
        raise click.UsageError("--follow and --to cannot be combined; remove one of them")
    if group and (key is not None or headers):
        warn(f"group {group} also commits the records that do not match; omit --group to keep its offsets")
    decoder = Decoder(codec, key_type, topic=topic)
    wanted = _record_filter(decoder, key, headers)
    start = start or Position(Kind.BEGINNING)
    # Reading from the end is useful only with --follow.
    follow = follow or (start.kind is Kind.END and end is None)
    admin = target.admin()
    partitions = _select_partitions(admin, topic, partition)
    first = {} if group else _locate(target, admin, partitions, start)
    ends, blocked = ({}, {}) if follow else _ends(target, admin, partitions, end or Position(Kind.END))
    if first and start.kind in (Kind.OFFSET, Kind.TIME):
        _note_empty_range(admin, first, {} if follow or blocked else ends)
    settings: dict[str, Any] = {
        "enable.partition.eof": bool(group) or not follow,
        "queued.max.messages.kbytes": 32 << 10,
    }
    with target.consumer(settings | _group_settings(target) if group else settings, group) as consumer:
        formatter = _Formatter(decoder, show, as_json=as_json)
        gaps = GapWatch(consumer, admin, group)
        reader = _Reader(consumer, gaps, wanted, formatter.format, follow=follow, commit=bool(group))
        try:
            if group:
                watch_group_start(gaps, target, admin, group, partitions)
                reader.join(topic, blocked)
            else:
                watch_start(gaps, admin, first, start)
                reader.assign(first, ends)
            printed = reader.run(count)
            if not printed and (key is not None or headers):
                click.echo("no record matches; keys and headers must match exactly", err=True)
            if printed != count and blocked:
                click.echo(_open_transactions(blocked), err=True)
            if printed != count and end is not None and end.kind is Kind.TIME:
                _warn_about_older(target, admin, ends, end.number)
        except KeyboardInterrupt:
            if not follow:
                raise
        except BrokenPipeError:
            # The reader closed the pipe, as `head` does. Python must not flush into it at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _select_partitions(admin: AdminClient, topic: str, chosen: int | None) -> list[Partition]:
    """Return the chosen partition, or all partitions of the topic. Raises ClickException."""
    numbers = [info.id for info in find_topic(admin, topic).partitions]
    if chosen is not None and chosen not in numbers:
        raise click.ClickException(f"{topic} has no partition {chosen}, only 0 to {len(numbers) - 1}")
    return [(topic, number) for number in numbers if chosen in (None, number)]


def _group_settings(target: Target) -> dict[str, str]:
    """Return the user's choices of where a new group starts and whether it commits, as kcat and Kafka's script apply them.

    A file of `--properties` is often an application's, so its choices do not apply to this command.
    """
    is_kafkas_file = has_option("--consumer.config") or has_option("--command-config")
    return {
        name: target.settings[name]
        for name in ("enable.auto.commit", "auto.offset.reset")
        if name in target.settings and (is_kafkas_file or name not in target.optional)
    }


def _locate(
    target: Target, admin: AdminClient, partitions: list[Partition], position: Position
) -> dict[Partition, int]:
    # A time or `-10` selects the same records whether or not it is clamped. An offset does not.
    is_absolute = position.kind is Kind.OFFSET and position.number >= 0
    return locate(target, admin, partitions, position, warn if is_absolute else lambda _: None)


def _ends(
    target: Target, admin: AdminClient, partitions: list[Partition], end: Position
) -> tuple[dict[Partition, int], dict[Partition, int]]:
    """Return each partition's end offset, and separately the ends that an open transaction has lowered."""
    ends = _locate(target, admin, partitions, end)
    stable = list_offsets(admin, ends, "latest", committed=True) if target.reads_committed else {}
    blocked = {partition: offset for partition, offset in stable.items() if offset < ends[partition]}
    return ends | blocked, blocked


def _note_empty_range(admin: AdminClient, first: dict[Partition, int], ends: dict[Partition, int]) -> None:
    """Explain why no existing record will be printed, if --from is at or after the end of every partition."""
    latest = list_offsets(admin, first, "latest")
    if all(first[partition] >= offset for partition, offset in latest.items()):
        highest = max(latest.values(), default=0)
        click.echo(f"no records at or after --from; the highest end offset is {highest}", err=True)
    elif ends and all(first[partition] >= offset for partition, offset in ends.items()):
        click.echo("no records between --from and --to; the position of --to is excluded", err=True)


def _warn_about_older(target: Target, admin: AdminClient, ends: dict[Partition, int], end_ms: int) -> None:
    """Report older records after the end. Printing them would repeat them in a run that starts at the same time."""
    try:
        older = find_older(target, admin, ends, end_ms)
    except click.ClickException as error:
        warn(f"older records may follow the position of --to: {error.message}")
        return
    if older:
        warn(
            f"timestamps are out of order, so some records from before --to are not printed: {name_offsets(older)}; "
            "omit --to, and filter the output of --json"
        )


def _open_transactions(blocked: dict[Partition, int]) -> str:
    return (
        f"stopped before an open transaction in {name_offsets(blocked)}; wait for later records "
        "with --follow, or read them with --property isolation.level=read_uncommitted"
    )


class _Reader:
    """Prints records until all assigned partitions have reached their end."""

    def __init__(
        self,
        consumer: Consumer,
        gaps: GapWatch,
        is_wanted: Callable[[Message], bool],
        format_record: Callable[[Message], bytes],
        *,
        follow: bool,
        commit: bool,
    ) -> None:
        self._consumer = consumer
        self._is_wanted = is_wanted
        self._format = format_record
        self._follow = follow
        self._commit = commit
        self._gaps = gaps
        self._ends: dict[Partition, int] = {}
        self._unfinished: set[Partition] = set()

    def assign(self, first: dict[Partition, int], ends: dict[Partition, int]) -> None:
        """Read each partition from its offset in `first` up to its offset in `ends`, if `ends` is not empty."""
        from confluent_kafka import TopicPartition

        self._gaps.reset(first)
        self._ends = ends
        self._unfinished = {
            partition for partition, offset in first.items() if not ends or offset < ends[partition]
        }
        # A partition looks empty if all of its wanted records are unavailable.
        self._unfinished |= {
            partition
            for partition, end in ends.items()
            if first[partition] == end and self._gaps.needs_fetch(partition)
        }
        self._consumer.assign(
            [TopicPartition(*partition, first[partition]) for partition in self._unfinished]
        )

    def join(self, topic: str, blocked: dict[Partition, int]) -> None:
        """Subscribe to the topic as a group member. `blocked` has the first offsets of open transactions."""

        def assigned(consumer: Consumer, partitions: Sequence[Any]) -> None:
            self._gaps.reset({})
            self._unfinished = {(partition.topic, partition.partition) for partition in partitions}
            if not partitions:
                click.echo(f"other members of the group read all partitions of {topic}", err=True)
            # librdkafka reports no end for a partition whose position is after an open transaction.
            stalled = [
                partition for partition in partitions if (partition.topic, partition.partition) in blocked
            ]
            for partition in consumer.committed(stalled, timeout=TIMEOUT_S) if stalled else ():
                if partition.offset > blocked[partition.topic, partition.partition]:
                    self._unfinished.discard((partition.topic, partition.partition))

        self._unfinished = {(topic, _UNKNOWN)}
        self._consumer.subscribe([topic], on_assign=assigned)

    def run(self, count: int | None) -> int:
        """Print at most `count` records and return their number. Raises ClickException or BrokenPipeError."""
        progress = ProgressLine(is_wanted=not self._follow)
        try:
            printed = self._print_records(count, progress)
        finally:
            progress.clear()
        self._gaps.check()
        return printed

    def _print_records(self, count: int | None, progress: ProgressLine) -> int:
        printed = scanned = 0
        output = sys.stdout.buffer
        # The reader of a pipe may print to the same terminal. Then progress appears only while no record matches.
        shares_terminal = progress.is_enabled and (output.isatty() or not output.seekable())
        idle_since: float | None = None
        while (self._unfinished or self._follow) and (count is None or printed < count):
            if progress.is_due():
                output.flush()
                progress.show(f"{scanned:,} records read, {printed:,} printed")
            message = self._consumer.poll(0)
            if message is None:
                output.flush()
                self._gaps.check_when_due()
                message = self._consumer.poll(_POLL_S)
            if message is None:
                idle_since = idle_since or time.monotonic()
                if not self._follow and time.monotonic() - idle_since > RECORD_TIMEOUT_S:
                    raise NoResponseError(f"no response within {RECORD_TIMEOUT_S} s")
                continue
            topic_partition = (message.topic() or "", int(message.partition() or 0))
            error = message.error()
            if error is not None:
                self._handle_error(topic_partition, error, int(message.offset() or 0))
                continue
            idle_since = None
            offset = int(message.offset() or 0)
            self._gaps.advance(topic_partition, offset, offset + 1)
            end = self._ends.get(topic_partition)
            if end is None or offset < end:
                scanned += 1
                if self._is_wanted(message):
                    if shares_terminal:
                        progress.clear()
                    output.write(self._format(message) + b"\n")
                    printed += 1
                if self._commit:
                    self._consumer.store_offsets(message)
            if end is not None and offset + 1 >= end:
                self._unfinished.discard(topic_partition)
        output.flush()
        return printed

    def _handle_error(self, topic_partition: Partition, error: Any, offset: int) -> None:
        from confluent_kafka import KafkaError, TopicPartition

        if self._commit and error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED:
            raise click.ClickException(explain(error))
        if error.code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL:
            raise click.ClickException(
                "cannot join the group, because it is a share group or its members use another protocol or assignor; "
                "choose another --group, or omit --group to read without one"
            )
        if is_end(topic_partition, error):
            self._unfinished.discard(topic_partition)
            self._gaps.advance(topic_partition, offset, offset)
            if self._commit and offset > 0:
                # Commit past trailing transaction markers, so that tools that subtract offsets show no lag.
                self._consumer.store_offsets(offsets=[TopicPartition(*topic_partition, offset)])


def _headers(message: Message) -> list[tuple[str, bytes | None]]:
    headers = read_headers(message)
    if headers is None:
        warn(
            f"the headers of offset {message.offset()} in partition {message.partition()} are omitted, because a "
            "header's name is not UTF-8"
        )
    return headers or []


def _header(text: str) -> tuple[str, bytes | None]:
    name, equals, value = text.partition("=")
    return name, value.encode() if equals else None


def _record_filter(decoder: Decoder, key: str | None, headers: Sequence[str]) -> Callable[[Message], bool]:
    """Return a test for whether a record matches the key filter and all header filters. Raises UsageError."""
    pairs = [_header(text) for text in headers]
    try:
        wanted_key = None if key is None else key_types.to_bytes(key, decoder.key_type)
    except ValueError as error:
        raise click.UsageError(f"--key: {error}") from None

    def is_wanted(message: Message) -> bool:
        has_warned = decoder.key_failure is not None
        if wanted_key is not None and not decoder.has_key(message.key(), wanted_key):
            if decoder.key_failure is not None and not has_warned:
                warn(
                    printable(f"--key may miss records, because a key is not decoded: {decoder.key_failure}")
                )
            return False
        present = _headers(message) if pairs else []
        return all(
            any(name == wanted and value in (None, found) for name, found in present)
            for wanted, value in pairs
        )

    return is_wanted


def _bytes(data: bytes | str | None) -> bytes | None:
    return data.encode("utf-8", "surrogateescape") if isinstance(data, str) else data


def _time(ms: int) -> str:
    """Format a record timestamp with milliseconds, in a form that `--from` accepts."""
    return f"{format_time(ms)[:-1]}.{ms % 1000:03}Z"


class _Formatter:
    """Formats records, and explains on standard error why a key or value is not decoded."""

    def __init__(self, decoder: Decoder, show: Sequence[str], *, as_json: bool) -> None:
        self._decoder = decoder
        self._show = show
        self._as_json = as_json
        # Escaping protects terminals. Programs need the exact bytes.
        self._exact = not sys.stdout.isatty()
        self._warnings = 0

    def format(self, message: Message) -> bytes:
        """Return a record's line."""
        if not self._as_json and not self._decoder.is_active:
            return format_text(message, self._show, exact=self._exact)
        needs_key = self._as_json or "key" in self._show
        key, value = (
            self._decoder.key(message.key() if needs_key else None),
            self._decoder.value(message.value()),
        )
        if self._as_json:
            return json_line(message, key, value, _headers(message))
        self._explain(message, "key", key)
        self._explain(message, "value", value)
        return format_text(
            message, self._show, exact=self._exact, decoded=(key.shown, value.json or value.data)
        )

    def _explain(self, message: Message, name: str, part: Part) -> None:
        if part.error is None or self._warnings > _MAX_WARNINGS:
            return
        self._warnings += 1
        if self._warnings > _MAX_WARNINGS:
            warn("more records cannot be decoded; --json prints the reason with each of them")
        else:
            position = f"offset {message.offset()} in partition {message.partition()}"
            warn(printable(f"the {name} of {position} is printed as it is stored: {part.error}"))


def format_text(
    message: Message,
    show: Sequence[str],
    *,
    exact: bool,
    decoded: tuple[bytes | None, bytes | None] | None = None,
) -> bytes:
    """Format a record as a line with the requested columns, followed by the value.

    With `exact`, keys, headers and values are copied unchanged. Otherwise they are escaped for a terminal. `decoded`
    replaces the key and the value.
    """
    key, value = decoded or (message.key(), message.value())

    def text(data: bytes | str | None) -> bytes:
        return (_bytes(data) if exact else None) or printable(data).encode("utf-8", "backslashreplace")

    if not show:
        return text(value)

    def cell(data: bytes | str | None) -> bytes:
        return text(data) if exact else text(data).replace(b"\t", rb"\t")

    cells: dict[str, Callable[[], bytes]] = {
        "partition": lambda: str(message.partition()).encode(),
        "offset": lambda: str(message.offset()).encode(),
        "time": lambda: _time(max(message.timestamp()[1], 0)).encode(),
        "key": lambda: cell(key),
        "headers": lambda: b",".join(cell(name) + b"=" + cell(data) for name, data in _headers(message)),
    }
    return b"\t".join([*(cells[column]() for column in show), text(value)])
