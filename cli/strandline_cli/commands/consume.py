r"""`strandline consume`: prints records as lines of text or JSON.

Records are untrusted input. On a terminal, control characters and invalid UTF-8 are escaped, as in `\xff`. A file or a
pipe receives the exact bytes.
"""

from __future__ import annotations

import base64
import functools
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
from strandline_cli.client.counting import locate
from strandline_cli.client.denials import needs
from strandline_cli.client.positions import (
    Kind,
    Partition,
    Position,
    PositionType,
    list_offsets,
    name_offsets,
)
from strandline_cli.commands.words import has_option
from strandline_cli.output import escape_json, printable, warn
from strandline_operator.validation.quantity import format_time

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

COLUMNS = ("partition", "offset", "time", "key", "headers")
_POLL_S = 0.2
# Placeholder partition until the group's first assignment arrives.
_UNKNOWN = -1


class _Columns(click.ParamType[tuple[str, ...]]):
    name = "columns"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Parse a list such as `key,offset`."""
        from strandline_operator.validation.schema import did_you_mean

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
    start = start or Position(Kind.BEGINNING)
    # Reading from the end is useful only with --follow.
    follow = follow or (start.kind is Kind.END and end is None)
    admin = target.admin()
    numbers = [info.id for info in find_topic(admin, topic).partitions]
    if partition is not None and partition not in numbers:
        raise click.ClickException(f"{topic} has no partition {partition}, only 0 to {len(numbers) - 1}")
    partitions = [(topic, number) for number in numbers if partition in (None, number)]
    first = {} if group else _locate(target, admin, partitions, start)
    ends, blocked = ({}, {}) if follow else _ends(target, admin, partitions, end or Position(Kind.END))
    if first and start.kind in (Kind.OFFSET, Kind.TIME):
        _note_empty_range(admin, first, {} if follow or blocked else ends)
    # Escaping protects terminals. Programs need the exact bytes.
    as_text = functools.partial(format_text, show=show, exact=not sys.stdout.isatty())
    wanted = functools.partial(_is_wanted, key=key, headers=[_header(text) for text in headers])
    settings: dict[str, Any] = {
        "enable.partition.eof": bool(group) or not follow,
        "queued.max.messages.kbytes": 32 << 10,
    }
    with target.consumer(settings | _group_settings(target) if group else settings, group) as consumer:
        reader = _Reader(
            consumer, wanted, format_json if as_json else as_text, follow=follow, commit=bool(group)
        )
        try:
            if group:
                reader.join(topic, blocked)
            else:
                reader.assign(first, ends)
            printed = reader.run(count)
            if not printed and (key is not None or headers):
                click.echo("no record matches; keys and headers must match exactly", err=True)
            if printed != count and blocked:
                click.echo(_open_transactions(blocked), err=True)
        except KeyboardInterrupt:
            if not follow:
                raise
        except BrokenPipeError:
            # The reader closed the pipe, as `head` does. Python must not flush into it at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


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
        self._ends: dict[Partition, int] = {}
        self._unfinished: set[Partition] = set()

    def assign(self, first: dict[Partition, int], ends: dict[Partition, int]) -> None:
        """Read each partition from its offset in `first` up to its offset in `ends`, if `ends` is not empty."""
        from confluent_kafka import TopicPartition

        self._ends = ends
        self._unfinished = {
            partition for partition, offset in first.items() if not ends or offset < ends[partition]
        }
        self._consumer.assign(
            [TopicPartition(*partition, first[partition]) for partition in self._unfinished]
        )

    def join(self, topic: str, blocked: dict[Partition, int]) -> None:
        """Subscribe to the topic as a group member. `blocked` has the first offsets of open transactions."""

        def assigned(consumer: Consumer, partitions: Sequence[Any]) -> None:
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
        printed = 0
        output = sys.stdout.buffer
        idle_since: float | None = None
        while (self._unfinished or self._follow) and (count is None or printed < count):
            message = self._consumer.poll(0)
            if message is None:
                output.flush()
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
            end = self._ends.get(topic_partition)
            if end is None or int(message.offset() or 0) < end:
                if self._is_wanted(message):
                    output.write(self._format(message) + b"\n")
                    printed += 1
                if self._commit:
                    self._consumer.store_offsets(message)
            if end is not None and int(message.offset() or 0) + 1 >= end:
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


def _is_wanted(message: Message, key: str | None, headers: Sequence[tuple[str, bytes | None]]) -> bool:
    """Return whether a record matches the key filter and all header filters."""
    if key is not None and _bytes(message.key()) != key.encode():
        return False
    present = _headers(message) if headers else []
    return all(
        any(name == wanted and value in (None, found) for name, found in present) for wanted, value in headers
    )


def _bytes(data: bytes | str | None) -> bytes | None:
    return data.encode("utf-8", "surrogateescape") if isinstance(data, str) else data


def _time(ms: int) -> str:
    """Format a record timestamp with milliseconds, in a form that `--from` accepts."""
    return f"{format_time(ms)[:-1]}.{ms % 1000:03}Z"


def format_text(message: Message, show: Sequence[str], *, exact: bool) -> bytes:
    """Format a record as a line with the requested columns, followed by the value.

    With `exact`, keys, headers and values are copied unchanged. Otherwise they are escaped for a terminal.
    """

    def text(data: bytes | str | None) -> bytes:
        return (_bytes(data) if exact else None) or printable(data).encode("utf-8", "backslashreplace")

    if not show:
        return text(message.value())

    def cell(data: bytes | str | None) -> bytes:
        return text(data) if exact else text(data).replace(b"\t", rb"\t")

    cells: dict[str, Callable[[], bytes]] = {
        "partition": lambda: str(message.partition()).encode(),
        "offset": lambda: str(message.offset()).encode(),
        "time": lambda: _time(max(message.timestamp()[1], 0)).encode(),
        "key": lambda: cell(message.key()),
        "headers": lambda: b",".join(cell(name) + b"=" + cell(value) for name, value in _headers(message)),
    }
    return b"\t".join([*(cells[column]() for column in show), text(message.value())])


def format_json(message: Message) -> bytes:
    """Return a record as JSON that `produce --json` reads back, byte for byte."""
    import orjson

    headers = [{"key": name, **_json_field("value", value)} for name, value in _headers(message)]
    found = {
        "topic": message.topic(),
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp": message.timestamp()[1],
        **_json_field("key", message.key()),
        **_json_field("value", message.value()),
        "headers": headers,
    }
    return escape_json(orjson.dumps(found).decode()).encode()


def _json_field(name: str, data: bytes | str | None) -> dict[str, Any]:
    if data is None or isinstance(data, str):
        return {name: data}
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}Base64": base64.b64encode(data).decode()}
