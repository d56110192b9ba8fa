"""`strandline produce`: writes each line of a file, pipe or terminal as a record.

Byte-order marks, UTF-16, line ending style, a missing final newline and blank lines do not affect the records. A line
that cannot be decoded is rejected with its line number, because a corrupt record cannot be withdrawn.
"""

from __future__ import annotations

import base64
import binascii
import codecs
import functools
import io
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from strandline_cli.client.connection import (
    TIMEOUT_S,
    Option,
    Target,
    cluster_options,
    explain,
    failed,
    is_error,
    no_topic,
    result_of,
    topic_argument,
)
from strandline_cli.client.denials import advice, needs
from strandline_cli.commands.words import files
from strandline_cli.output import printable

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Producer
    from confluent_kafka.admin import AdminClient

Headers = list[tuple[str, str | bytes | None]]

_MAX_RECORD_BYTES = 64 << 20
# Size of the producer's queue. It must fit the largest record.
_QUEUE_KIB = 2 * _MAX_RECORD_BYTES >> 10
_BINARY = "binary"
_STDIN = "-"
_FIELDS = ("key", "keyBase64", "value", "valueBase64", "headers", "timestamp")
# Fields that `consume --json` prints and `produce` ignores.
_IGNORED_FIELDS = ("topic", "partition", "offset")
_LIKE_SECONDS = range(10**9, 10**10)
# Number of metadata requests to wait for an auto-created topic.
_TOPIC_POLLS = 10


class Record(NamedTuple):
    """A parsed input line."""

    value: bytes | None
    key: bytes | None = None
    headers: Headers | None = None
    timestamp: int = 0


class InputError(ValueError):
    """An input line is invalid. The message includes the next step."""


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
@click.option("-k", "--key", help="Key for all records.")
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
@click.option("-p", "--partition", type=click.IntRange(0), help="Partition to write to.  [default: by key]")
@click.option(
    "--json", "as_json", is_flag=True, help="Each line is an object, as `consume --json` prints it."
)
@click.option(
    "--encoding", metavar="NAME", help="Encoding of the text, such as cp1252; binary sends bytes as they are."
)
@cluster_options
@needs(topic="Write (and Create, if it does not exist)")
def produce(
    topic: str,
    others: Sequence[str],
    names: Sequence[str],
    key: str | None,
    key_separator: str | None,
    headers: Sequence[str],
    partition: int | None,
    as_json: bool,
    encoding: str | None,
    target: Target,
) -> None:
    """Write records to a topic: one record per line of standard input or of files."""
    if others:
        raise click.UsageError(_misplaced(topic, others[0]))
    if (key is not None) + (key_separator is not None) + as_json > 1:
        raise click.UsageError(
            "--key, --key-separator and --json cannot be combined, because each of them sets the key"
        )
    if encoding and encoding != _BINARY:
        try:
            codecs.lookup(encoding)
        except LookupError:
            raise click.UsageError(
                f"--encoding {encoding}: unknown; Windows files often have cp1252"
            ) from None
    common = [_header(text) for text in headers]
    read = (
        functools.partial(parse_json, common=common) if as_json else _line_reader(key, key_separator, common)
    )
    for name in names:
        if name != _STDIN and (not Path(name).exists() or Path(name).is_dir()):
            raise click.ClickException(f"{name}: there is no such file")
    settings = {
        "enable.idempotence": _allows_idempotence(target.settings),
        "delivery.timeout.ms": 30_000,
        "message.max.bytes": _MAX_RECORD_BYTES + 4096,
        "queue.buffering.max.kbytes": _QUEUE_KIB,
    }
    admin = target.admin()
    # A producer's first request may create the topic, so look it up first.
    before = _describe(admin, topic)
    producer = target.producer(topic, settings)
    _check_topic(producer, topic)
    if before is None:
        _note_creation(admin, topic)
    _check_permission(topic, before or _describe(admin, topic))
    writer = _Writer(producer, topic, -1 if partition is None else partition)
    writer.run(names or [_STDIN], read, encoding)


def _allows_idempotence(settings: Mapping[str, str]) -> bool:
    """Return whether idempotence can be the default. As in Java, settings that conflict with it turn it off."""
    acks = settings.get("acks", settings.get("request.required.acks", "all"))
    return acks.lower() in ("all", "-1") and settings.get("retries") != "0"


def _misplaced(topic: str, word: str) -> str:
    if Path(word).is_file():
        return f"to send a file's lines: strandline produce {topic} -f {shlex.quote(word)}"
    return f"records come from standard input: echo {shlex.quote(word)} | strandline produce {topic}"


def _describe(admin: AdminClient, topic: str) -> Any:
    """Return the TopicDescription with the user's permissions, or None for an unknown topic. Raises ClickException."""
    from confluent_kafka import KafkaError, TopicCollection

    future = admin.describe_topics(
        TopicCollection([topic]), include_authorized_operations=True, request_timeout=TIMEOUT_S
    )[topic]
    if is_error(future, KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError.LEADER_NOT_AVAILABLE):
        return None
    try:
        return result_of(future)
    except click.ClickException as error:
        raise type(error)(f"topic {topic}: {error.message}") from None


def _note_creation(admin: AdminClient, topic: str) -> None:
    from strandline_operator.validation.schema import did_you_mean

    others = admin.list_topics(timeout=TIMEOUT_S).topics.keys() - {topic}
    click.echo(printable(f"created topic {topic}{did_you_mean(topic, others)}"), err=True)


def _check_permission(topic: str, description: Any) -> None:
    """Raise ClickException without Write. An idempotent producer would fail fatally and blame the cluster resource."""
    allowed = description.authorized_operations if description else None
    if allowed and "WRITE" not in {operation.name for operation in allowed}:
        raise click.ClickException(f"topic {topic}: {advice('TOPIC_AUTHORIZATION_FAILED')}")


def _check_topic(producer: Producer, topic: str) -> None:
    """Check that the topic exists or is being auto-created. Raises ClickException."""
    from confluent_kafka import KafkaError

    for _ in range(_TOPIC_POLLS):
        error = producer.list_topics(topic, timeout=30).topics[topic].error
        if error is None or error.code() == KafkaError.LEADER_NOT_AVAILABLE:
            return
        if error.code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
            raise click.ClickException(f"topic {topic}: {explain(error)}")
        producer.poll(0.2)
    raise no_topic(producer, topic, advise_creation=True)


class _Writer:
    """Sends records in order and tracks their delivery."""

    def __init__(self, producer: Producer, topic: str, partition: int) -> None:
        from confluent_kafka import KafkaException

        self._kafka_exception = KafkaException
        self._producer = producer
        self._topic = topic
        self._partition = partition
        self._written = 0
        self._failure = ""
        self._error: KafkaError | None = None

    def run(self, names: Sequence[str], read: Callable[[bytes], Record], encoding: str | None) -> None:
        """Send the lines of all files. Raises ClickException at the first record that cannot be parsed or written."""
        stopped = False
        try:
            for name in names:
                self._send_file(name, read, encoding)
        except KeyboardInterrupt:
            # Ctrl-C is the normal way to end input from a terminal or `tail -f`, but it leaves a file incomplete.
            stopped = list(names) != [_STDIN]
        except InputError as error:
            self._failure = self._failure or str(error)
        except OSError as error:
            self._failure = (
                self._failure or f"{error.filename or 'the input'} cannot be read: {error.strerror}"
            )
        while self._producer.flush(0.5):
            pass
        count = f"{self._written} record{'' if self._written == 1 else 's'} written to {self._topic}"
        if self._error:
            raise failed(f"{self._failure} ({count})", self._error)
        if self._failure or stopped:
            raise click.ClickException(f"{self._failure or 'stopped'} ({count})")
        click.echo(count)

    def _send_file(self, name: str, read: Callable[[bytes], Record], encoding: str | None) -> None:
        source = "" if name == _STDIN else f"{name}: "
        if name == _STDIN and sys.stdin.isatty():
            click.echo("enter one record per line; press Ctrl-D to finish", err=True)
        with nullcontext(sys.stdin.buffer) if name == _STDIN else open(name, "rb") as stream:
            number = 0
            try:
                for number, line in read_lines(stream, encoding):
                    self._send(read(line), f"{source}line {number}")
                    if self._failure:
                        return
            except InputError as error:
                line_number = error.args[1] if len(error.args) > 1 else number
                raise InputError(f"{source}line {line_number} {error.args[0]}") from None

    def _send(self, record: Record, location: str) -> None:
        while True:
            try:
                self._producer.produce(
                    self._topic,
                    value=record.value,
                    key=record.key,
                    headers=record.headers,
                    partition=self._partition,
                    timestamp=record.timestamp,
                    on_delivery=functools.partial(self._delivered, location),
                )
            except BufferError:
                self._producer.poll(0.5)
            except self._kafka_exception as error:
                self._fail(location, error.args[0])
                return
            else:
                self._producer.poll(0)
                return

    def _delivered(self, location: str, error: KafkaError | None, _: object) -> None:
        if error is None:
            self._written += 1
        else:
            self._fail(location, error)

    def _fail(self, location: str, error: KafkaError) -> None:
        if not self._failure:
            self._failure = f"{location} was not written: {explain(error)}"
            self._error = error


# -- lines ----------------------------------------------------------------------------------------------------------


def read_lines(stream: Any, encoding: str | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield the number and UTF-8 text of each non-blank line. Raises InputError(reason, line number)."""
    readline = _line_source(stream, encoding)
    number = 0
    while True:
        number += 1
        try:
            line = readline(_MAX_RECORD_BYTES)
        except UnicodeError:
            raise InputError(
                f"cannot be read as {encoding or 'UTF-16'}; name another --encoding", number
            ) from None
        if not line:
            return
        if len(line) >= _MAX_RECORD_BYTES:
            raise InputError(f"is longer than {_MAX_RECORD_BYTES >> 20} MiB, the largest record", number)
        line = line.removesuffix(b"\n").removesuffix(b"\r")
        if encoding != _BINARY:
            # Concatenated files may have a byte-order mark on any line.
            line = line.removeprefix(codecs.BOM_UTF8)
            _check_text(line, number)
        if line.strip():
            yield number, line


def _check_text(line: bytes, number: int) -> None:
    if line.isascii():
        return
    try:
        line.decode()
    except UnicodeDecodeError:
        raise InputError(
            "has a byte that is not UTF-8, as files in Latin-1 and Windows-1252 have; use --encoding cp1252, or "
            "--encoding binary to send bytes as they are",
            number,
        ) from None


def _line_source(stream: Any, encoding: str | None) -> Callable[[int], bytes]:
    """Return a `readline` function for the stream's encoding and line endings."""
    readline: Callable[[int], bytes] = stream.readline
    if encoding == _BINARY:
        return readline
    head = stream.peek()
    if encoding is None:
        if head.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
            encoding = "utf-32"
        elif head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            encoding = "utf-16"
        elif 0 in head[:2] and head[:2] != b"\0\0":
            encoding = "utf-16-be" if head[0] == 0 else "utf-16-le"
        elif b"\n" in head or b"\r" not in head[:-1]:
            return readline
    # The input needs transcoding, or its lines end with a lone carriage return.
    errors = "strict" if encoding else "surrogateescape"
    text = io.TextIOWrapper(stream, encoding or "utf-8", errors, newline=None)
    return lambda limit: text.readline(limit).encode("utf-8", errors)


def _line_reader(key: str | None, separator: str | None, headers: Headers) -> Callable[[bytes], Record]:
    if separator is None:
        fixed = None if key is None else key.encode()
        return lambda line: Record(line, fixed, headers)
    between = separator.replace("\\t", "\t").encode()
    if not between:
        raise click.UsageError("--key-separator is empty; give the text between key and value, such as :")

    def split(line: bytes) -> Record:
        record_key, delimiter, value = line.partition(between)
        if not delimiter:
            raise InputError(f"has no {separator!r} between key and value")
        return Record(value, record_key, headers)

    return split


def _header(text: str) -> tuple[str, str | bytes | None]:
    # kcat uses `=` and rpk uses `:`.
    name, delimiter, value = text.partition("=" if "=" in text else ":")
    if not delimiter or not name:
        raise click.UsageError(f"--header {text}: expected NAME=VALUE")
    return name, value.encode()


def parse_json(line: bytes, common: Headers) -> Record:
    """Parse a line in the format of `consume --json`. Raises InputError."""
    import orjson

    from strandline_operator.validation.schema import did_you_mean

    try:
        found = orjson.loads(line)
    except orjson.JSONDecodeError as error:
        raise InputError(
            f"is not a JSON object ({error.msg}); --json expects one object per line, as `jq -c .` or `jq -c .[]` print"
        ) from None
    if not isinstance(found, dict):
        raise InputError("is not a JSON object; without --json, lines are sent as they are")
    for name in found:
        if name not in _FIELDS + _IGNORED_FIELDS:
            raise InputError(
                f"has the unknown field {name!r}{did_you_mean(name, _FIELDS)}; to send whole objects, omit --json"
            )
    if "value" not in found and "valueBase64" not in found:
        raise InputError('has no "value"; to send whole objects, omit --json')
    headers = found.get("headers") or []
    if not isinstance(headers, list) or not all(
        isinstance(header, dict) and isinstance(header.get("key"), str) for header in headers
    ):
        raise InputError('has "headers" that are not a list of {"key": "...", "value": ...}')
    timestamp = found.get("timestamp") or 0
    if isinstance(timestamp, str) and timestamp.isascii() and timestamp.isdigit():
        timestamp = int(timestamp)
    if not isinstance(timestamp, int) or isinstance(timestamp, bool) or not 0 <= timestamp < 1 << 63:
        raise InputError('has a "timestamp" that is not a number of milliseconds since 1970')
    if timestamp in _LIKE_SECONDS:
        # As milliseconds, this is a date in early 1970, so retention would delete the record immediately.
        raise InputError('has a "timestamp" in seconds; write milliseconds')
    return Record(
        _json_bytes(found, "value"),
        _json_bytes(found, "key"),
        [*common, *((header["key"], _json_bytes(header, "value")) for header in headers)],
        timestamp,
    )


def _json_bytes(fields: dict[str, Any], name: str) -> bytes | None:
    import orjson

    if f"{name}Base64" in fields:
        try:
            return base64.b64decode(fields[f"{name}Base64"], validate=True)
        except (binascii.Error, TypeError, ValueError):
            raise InputError(f'has a "{name}Base64" that is not valid Base64') from None
    value = fields.get(name)
    if value is None:
        return None
    return value.encode() if isinstance(value, str) else orjson.dumps(value)
