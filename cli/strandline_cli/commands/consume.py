r"""`strandline consume`: prints the records of a topic as lines of text or JSON.

A Kafka consumer never ends by itself, but this command normally stops at the topic's current end. It works in two
steps:

1. `_locate_bounds` turns the *positions* of --from and --to, such as `beginning`, `-10` or a time, into a start offset
   and an end offset for each partition.
2. `_Reader` polls a consumer and prints records until each partition has reached its end.

With --follow there are no end offsets, and the command runs until Ctrl-C. With --group there are no start offsets,
because the group resumes from its committed offsets. A partition then ends when librdkafka reports that the consumer
has caught up.

A consumer that reads only committed records cannot pass an open transaction. The command does not wait for the
transaction. It stops before it, and tells the user that later records exist.

`consume_records` selects and formats the records, and `consume_losses` warns about missing ones. Records are untrusted
input, so on a terminal, control characters and invalid UTF-8 are escaped, as in `\xff`. A file or a pipe receives the
exact bytes.
"""

import os
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Any

import click

from strandline_cli.client.completion import names_of
from strandline_cli.client.connection import RECORD_TIMEOUT_S, TIMEOUT_S, Target
from strandline_cli.client.counting import find_older, locate
from strandline_cli.client.denials import needs
from strandline_cli.client.lookups import find_topic
from strandline_cli.client.name_arguments import check_name, topic_argument
from strandline_cli.client.options import Option, cluster_options
from strandline_cli.client.polling import split_runs, take_ready
from strandline_cli.client.positions import Partition, PositionType, known_offsets, list_offsets
from strandline_cli.client.results import NoResponseError, explain, is_end
from strandline_cli.client.schema_options import key_type_option, registry_options
from strandline_cli.commands.consume_losses import GapWatch, TopicWatch, watch_group_start, watch_start
from strandline_cli.commands.consume_records import COLUMNS, Formatter, RecordFilter, record_filter
from strandline_cli.commands.stop_signals import defer_interrupt
from strandline_cli.commands.words import has_option
from strandline_cli.output import warn
from strandline_cli.progress_line import ProgressLine
from strandline_client.offsets import name_offsets
from strandline_client.reading.positions import Kind, Position
from strandline_client.schemas.records import Decoder
from strandline_cluster.reports.wording import did_you_mean

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message
    from confluent_kafka.admin import AdminClient

    from strandline_client.schemas.codec import Codec

_POLL_S = 0.2
"""How long one poll waits if no record is ready."""
_GROUP_LIST_MESSAGES = 100
_GROUP_LIST_BYTES = 8 << 10
"""A group member stops collecting messages at these limits, because it neither polls nor stores offsets while it prints.

With a slow pipe, a longer list could exceed `max.poll.interval.ms`, and the member would lose its partitions.
"""
# This partition counts as unfinished until the group's first assignment arrives, so that the reader keeps polling.
_PLACEHOLDER_PARTITION = -1


@dataclass(frozen=True, slots=True)
class _Bounds:
    """The offsets between which each partition is read."""

    starts: dict[Partition, int]
    """Empty for a group, which resumes from its committed offsets."""
    ends: dict[Partition, int]
    """The first offsets that are not printed. Empty with --follow."""
    blocked: dict[Partition, int]
    """The first offset of the oldest open transaction, for each partition in which it comes before the requested end.

    In these partitions, `ends` has this offset instead of the requested one.
    """


class _Columns(click.ParamType[tuple[str, ...]]):
    """The type of --show, which is a list of the columns to print before the value."""

    name = "columns"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Parse a list such as `key,offset`."""
        if isinstance(value, tuple):
            return value
        words = [part.strip().lower() for part in value.split(",")]
        words = [word for word in words if word != "value"]  # The value is always printed.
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
# Kafka's console consumer has --from-beginning, and kcat has -e. Both describe the default, and are accepted for users
# who are used to them.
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
    has_filter = key is not None or bool(headers)
    if group and has_filter:
        warn(f"group {group} also commits the records that do not match; omit --group to keep its offsets")
    decoder = Decoder(codec, key_type, topic=topic)
    select = record_filter(decoder, key, headers)
    start = start or Position(Kind.BEGINNING)
    # Reading from the end is useful only with --follow.
    follow = follow or (start.kind is Kind.END and end is None)
    admin = target.admin()
    description = find_topic(admin, topic)
    partitions = _select_partitions(description, partition)
    bounds = _locate_bounds(target, admin, partitions, start, end, follow=follow, has_group=bool(group))
    settings: dict[str, Any] = {
        # librdkafka then reports the end of each partition, at which the reader stops or a group commits.
        "enable.partition.eof": bool(group) or not follow,
        "queued.max.messages.kbytes": 32 << 10,  # Fetch at most about 32 MiB ahead of the output.
    }
    if group:
        settings |= _group_settings(target)
    with target.consumer(settings, group) as consumer:
        formatter = Formatter(decoder, show, as_json=as_json)
        gaps = GapWatch(consumer, admin, group)
        topic_watch = TopicWatch(admin, topic, str(description.topic_id))
        reader = _Reader(
            consumer, gaps, topic_watch, select, formatter, count, follow=follow, commit=bool(group)
        )
        try:
            if group:
                watch_group_start(gaps, target, admin, group, partitions)
                reader.join(topic, bounds.blocked)
            else:
                watch_start(gaps, admin, bounds.starts, start)
                reader.assign(bounds.starts, bounds.ends)
            printed = reader.run()
            if has_filter and not printed:
                click.echo("no record matches; keys and headers must match exactly", err=True)
            has_reached_count = printed == count
            if not has_reached_count:
                _explain_end(target, admin, bounds, end)
        except KeyboardInterrupt:
            # Ctrl-C is the normal way to end --follow. Otherwise it means that the output is incomplete.
            if not follow:
                raise
        except BrokenPipeError:
            # The next program in the pipeline has closed the pipe, as `head` does. Python flushes standard output at
            # exit, which would fail again, so redirect it to the null device.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _select_partitions(description: Any, chosen: int | None) -> list[Partition]:
    """Return the chosen partition, or all partitions of the topic. Raises ClickException."""
    topic, numbers = description.name, [info.id for info in description.partitions]
    if chosen is not None and chosen not in numbers:
        raise click.ClickException(f"{topic} has no partition {chosen}, only 0 to {len(numbers) - 1}")
    return [(topic, number) for number in numbers if chosen in (None, number)]


def _group_settings(target: Target) -> dict[str, str]:
    """Return the user's settings for where a new group starts and whether it commits, which replace the defaults.

    A setting applies if it was typed on the command line, as in kcat. A setting from a file applies only if the file
    was given with an option of Kafka's console consumer, because that script applies it too. A file of --properties
    often belongs to an application, whose choices were not meant for this command.
    """
    is_kafka_script_file = has_option("--consumer.config") or has_option("--command-config")
    settings = {}
    for name in ("enable.auto.commit", "auto.offset.reset"):
        # `optional` has the names of the settings that come only from the properties file.
        is_from_file = name in target.optional
        if name in target.settings and (is_kafka_script_file or not is_from_file):
            settings[name] = target.settings[name]
    return settings


def _locate_bounds(
    target: Target,
    admin: AdminClient,
    partitions: list[Partition],
    start: Position,
    end: Position | None,
    *,
    follow: bool,
    has_group: bool,
) -> _Bounds:
    """Turn the positions into offsets, and print a note if no existing record lies between them."""
    starts = {} if has_group else _locate_position(target, admin, partitions, start)
    ends: dict[Partition, int] = {}
    blocked: dict[Partition, int] = {}
    if not follow:
        ends = _locate_position(target, admin, partitions, end or Position(Kind.END))
        blocked = _find_blocked(target, admin, ends)
    elif target.reads_committed:
        _note_open_transactions(admin, partitions)
    if starts and start.kind in (Kind.OFFSET, Kind.TIME):
        # If an open transaction limits the range, `_explain_end` reports that instead of --to.
        _note_empty_range(admin, starts, {} if blocked else ends)
    return _Bounds(starts, ends | blocked, blocked)


def _locate_position(
    target: Target, admin: AdminClient, partitions: list[Partition], position: Position
) -> dict[Partition, int]:
    """Return the offset of a position in each partition. An offset outside the log is moved to the log's nearest end."""
    # A time or `-10` selects the same records whether or not it is moved, so that needs no warning. A user who names an
    # exact offset gets other records than expected, and must be told.
    is_absolute = position.kind is Kind.OFFSET and position.number >= 0
    return locate(target, admin, partitions, position, warn if is_absolute else lambda _: None)


def _find_blocked(target: Target, admin: AdminClient, ends: dict[Partition, int]) -> dict[Partition, int]:
    """Return the last stable offset of each partition in which an open transaction starts before the end."""
    if not target.reads_committed:
        return {}
    stable_offsets = list_offsets(admin, ends, "latest", committed=True)
    return {partition: offset for partition, offset in stable_offsets.items() if offset < ends[partition]}


def _note_open_transactions(admin: AdminClient, partitions: list[Partition]) -> None:
    """Explain where --follow will wait. An offline partition is no error, because a group can read the others."""
    ends = known_offsets(admin, partitions, "latest")
    stable_offsets = known_offsets(admin, ends, "latest", committed=True)
    held = {partition: offset for partition, offset in stable_offsets.items() if offset < ends[partition]}
    if held:
        click.echo(
            f"an open transaction holds back the records from {name_offsets(held)} until it ends", err=True
        )


def _note_empty_range(admin: AdminClient, starts: dict[Partition, int], ends: dict[Partition, int]) -> None:
    """Explain why no existing record will be printed, if --from is at or after the end of every partition."""
    latest = list_offsets(admin, starts, "latest")
    if all(starts[partition] >= offset for partition, offset in latest.items()):
        highest = max(latest.values(), default=0)
        click.echo(f"no records at or after --from; the highest end offset is {highest}", err=True)
    elif ends and all(starts[partition] >= offset for partition, offset in ends.items()):
        click.echo("no records between --from and --to; the position of --to is excluded", err=True)


def _explain_end(target: Target, admin: AdminClient, bounds: _Bounds, end: Position | None) -> None:
    """After the last record, tell the user about later records that the user may have expected in the output.

    Such records exist if an open transaction stopped the reader early, or if timestamps are out of order.
    """
    if bounds.blocked:
        click.echo(
            f"stopped before an open transaction in {name_offsets(bounds.blocked)}; wait for later records "
            "with --follow, or read them with --property isolation.level=read_uncommitted",
            err=True,
        )
    if end is not None and end.kind is Kind.TIME:
        _warn_about_older(target, admin, bounds.ends, end.number)


def _warn_about_older(target: Target, admin: AdminClient, ends: dict[Partition, int], end_ms: int) -> None:
    """Warn if records from before the time of --to follow the offsets at which the reader stopped.

    Producers set the timestamps, so an older record can follow a newer one, and the reader stops at the first record
    that is too new. The older records are not printed, because a later run with the same time as --from would print
    them again.
    """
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


class _Reader:
    """Polls a consumer, and prints the wanted records until every partition has reached its end.

    Call `assign` to read from given offsets, or `join` to read as a member of a group. Then call `run` once.

    A partition is finished when its last wanted record arrives, or when librdkafka reports the partition's end. Both
    are needed, because the last offsets may have no record, as after a transaction marker. With `follow`, the reader
    continues regardless. With `commit`, it stores the offsets of the records that it has read, for the consumer to
    commit.
    """

    def __init__(
        self,
        consumer: Consumer,
        gaps: GapWatch,
        topic_watch: TopicWatch,
        select: RecordFilter,
        formatter: Formatter,
        count: int | None,
        *,
        follow: bool,
        commit: bool,
    ) -> None:
        self._consumer = consumer
        self._select = select
        self._formatter = formatter
        self._count = count
        """The most records to print."""
        self._printed = self._scanned = 0
        self._received: list[Message] = []
        """The messages that were polled, and are not handled yet."""
        self._idle_since: float | None = None
        self._progress = ProgressLine(is_wanted=not follow)
        self._follow = follow
        self._commit = commit
        self._gaps = gaps
        self._topic_watch = topic_watch
        self._ends: dict[Partition, int] = {}
        """The first offset of each partition that is not printed. Empty for a group, and with --follow."""
        self._unfinished: set[Partition] = set()
        """The partitions that have not reached their end. Without --follow, the reader stops once there are none."""

    def assign(self, starts: dict[Partition, int], ends: dict[Partition, int]) -> None:
        """Read each partition from its offset in `starts` up to its offset in `ends`, if `ends` is not empty."""
        from confluent_kafka import TopicPartition

        self._gaps.reset(starts)
        self._ends = ends
        self._unfinished = {
            partition for partition, offset in starts.items() if not ends or offset < ends[partition]
        }
        # If the broker cannot read any of a partition's wanted records, the start equals the end, as for an empty
        # partition. Only a fetch shows the difference, so such a partition is read too.
        self._unfinished |= {
            partition
            for partition, end in ends.items()
            if starts[partition] == end and self._gaps.needs_fetch(partition)
        }
        self._consumer.assign(
            [TopicPartition(*partition, starts[partition]) for partition in self._unfinished]
        )

    def join(self, topic: str, blocked: dict[Partition, int]) -> None:
        """Subscribe to the topic as a group member. `blocked` has the first offsets of open transactions."""

        def on_assignment(consumer: Consumer, partitions: Sequence[Any]) -> None:
            self._handle_received()
            if self._is_done():
                return  # Records after the end may have been discarded, so storing a later offset would skip them.
            self._gaps.reset({})
            self._unfinished = {(partition.topic, partition.partition) for partition in partitions}
            if not partitions:
                click.echo(f"other members of the group read all partitions of {topic}", err=True)
            # If the group has already committed past the start of an open transaction, librdkafka delivers neither
            # records nor an end for the partition. The reader would wait until it times out, so it counts the partition
            # as finished.
            with_open_transaction = [
                partition for partition in partitions if (partition.topic, partition.partition) in blocked
            ]
            if not with_open_transaction:
                return
            for committed in consumer.committed(with_open_transaction, timeout=TIMEOUT_S):
                topic_partition = (committed.topic, committed.partition)
                if committed.offset > blocked[topic_partition]:
                    self._unfinished.discard(topic_partition)

        self._unfinished = {(topic, _PLACEHOLDER_PARTITION)}
        # An offset can be stored only while its partition is assigned, so a rebalance first prints what was polled.
        self._consumer.subscribe(
            [topic], on_assign=on_assignment, on_revoke=lambda *_: self._handle_received()
        )

    def run(self) -> int:
        """Print the records and return their number. Raises ClickException or BrokenPipeError."""
        try:
            while not self._is_done():
                if self._progress.is_due():
                    self._progress.show(f"{self._scanned:,} records read, {self._printed:,} printed")
                self._receive(0)
                if not self._received:
                    self._wait()
                self._handle_received()
        finally:
            self._received = []  # Closing the consumer revokes its partitions, which must print nothing more.
            self._progress.clear()
        self._gaps.check()
        return self._printed

    def _is_done(self) -> bool:
        return self._printed == self._count or not (self._unfinished or self._follow)

    def _receive(self, wait_s: float) -> None:
        """Put the messages that are ready into `_received`. Wait up to `wait_s` for the first one."""
        if not self._commit:
            self._received = take_ready(self._consumer, wait_s)
            return
        # A rebalance within one call for many messages would come before those that the call has collected.
        size_bytes = 0
        for _ in range(_GROUP_LIST_MESSAGES):
            message = self._consumer.poll(wait_s)
            if message is None:
                return
            self._received.append(message)
            size_bytes += len(message.key() or b"") + len(message.value() or b"")
            if size_bytes >= _GROUP_LIST_BYTES:
                return
            wait_s = 0

    def _wait(self) -> None:
        """Run the checks that are due, and wait briefly for a message. Raises NoResponseError."""
        self._gaps.check_when_due()
        self._topic_watch.check_when_due()
        self._receive(_POLL_S)
        if self._received or self._follow:
            return
        if self._idle_since is None:
            self._idle_since = time.monotonic()
        if time.monotonic() - self._idle_since > RECORD_TIMEOUT_S:
            raise NoResponseError(
                f"no record within {RECORD_TIMEOUT_S} s. If `strandline status` reports damage, the next record "
                "awaits its repair. Otherwise the cluster does not respond"
            )

    def _handle_received(self) -> None:
        """Print the wanted records of `_received`, and handle its events, until the reader is done."""
        messages, self._received = self._received, []
        wanted: list[Message] = []
        last_read: dict[int, Message] = {}
        for run in split_runs(messages):
            if self._is_done():
                break
            first = run[0]
            number, offset, error = first.partition() or 0, first.offset() or 0, first.error()
            topic_partition = (first.topic() or "", number)
            if error is not None:
                self._print(wanted, last_read)
                wanted, last_read = [], {}
                self._handle_error(topic_partition, error, offset)
            elif records := self._advance(topic_partition, offset, run):
                missing_count = None if self._count is None else self._count - self._printed
                selected = list(islice(self._select(records), missing_count))
                wanted += selected
                self._printed += len(selected)
                last_read[number] = selected[-1] if self._printed == self._count else records[-1]
        self._print(wanted, last_read)

    def _advance(self, topic_partition: Partition, offset: int, run: list[Message]) -> list[Message]:
        """Note a run that begins at `offset`, and return its records before the partition's end."""
        self._idle_since = None
        self._gaps.advance(topic_partition, offset, offset + len(run))
        end = self._ends.get(topic_partition)
        if end is not None and offset + len(run) >= end:
            self._unfinished.discard(topic_partition)
            # The consumer may deliver records after the end, while other partitions are still being read.
            run = run[: max(0, end - offset)]
        self._scanned += len(run)
        return run

    def _print(self, records: list[Message], last_read: dict[int, Message]) -> None:
        """Print records. Then, for a group, store the offset after the last record that was read in each partition."""
        if not self._commit:
            self._write(records)
            return
        # After Ctrl-C between the two steps, the group would print the records again.
        with defer_interrupt():
            self._write(records)
            for message in last_read.values():
                self._consumer.store_offsets(message)

    def _write(self, records: list[Message]) -> None:
        if not records:
            return
        output = sys.stdout.buffer
        # Records must not be mixed into the progress line. They can reach its terminal directly, or through a pipe,
        # which is not seekable.
        if self._progress.is_enabled and (output.isatty() or not output.seekable()):
            self._progress.clear()
        for chunk in self._formatter.format(records):
            # With PYTHONUNBUFFERED, `output` is a raw file, which may write only a part.
            rest = memoryview(chunk)
            while rest:
                rest = rest[output.write(rest) :]
        output.flush()

    def _handle_error(self, topic_partition: Partition, error: Any, offset: int) -> None:
        """Handle an error event of the consumer, which is also how librdkafka reports the end of a partition.

        A permanent error raises ClickException. A temporary one is ignored, because librdkafka retries.
        """
        from confluent_kafka import KafkaError, TopicPartition

        # librdkafka can report this denial even to a consumer without a group, so it is fatal only for a group member.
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
