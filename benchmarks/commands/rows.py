"""The rows of the benchmark.

A command and its peer are lines for bash, with these variables:

| variable | value |
|---|---|
| SERVER, REGISTRY | the addresses of the broker and of the schema registry |
| TOPIC, FILE, SHAPE, COUNT | the input, its shape and its number of records |
| NEW | a topic to write to |
| OUT | a file to write to |
| PEER | the command that runs `peers` |

`strandline` and `python` are those of the measured build. A *control* runs a minimal script instead of a command,
and shows what Python and confluent-kafka cost by themselves.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from benchmarks.commands.shapes import SCHEMA_SHAPES


class Job(Enum):
    """What a row reads, and how its result is checked."""

    PRINT = auto()
    """Reads TOPIC, and prints a line for each record."""
    FIND = auto()
    """Reads TOPIC, and prints one line."""
    SEARCH = auto()
    """Searches TOPIC, and finds nothing. The command is the JSON of a request to a running console."""
    EXPORT = auto()
    """Writes TOPIC to the Parquet file OUT."""
    COPY = auto()
    """Creates NEW with the records of TOPIC."""
    LOAD = auto()
    """Writes FILE to NEW, which exists."""
    DESCRIBE = auto()
    """Prints a line that begins with "topic " for each of the COUNT names in TOPIC."""


class Row(NamedTuple):
    """A command and its peer."""

    name: str
    job: Job
    shape: str
    command: str
    peer_name: str
    peer: str
    divisor: int = 1
    """The row uses this fraction of the records, because each of them is much more work."""


# kcat gets a large queue and short waits, without which it would sleep for most of the time.
_READ: Final = (
    "kcat -q -b $SERVER -C -e -t $TOPIC -X check.crcs=true -X fetch.wait.max.ms=10 "
    "-X queued.min.messages=1000000 -X queued.max.messages.kbytes=2000000"
)
_WRITE: Final = (
    "kcat -q -b $SERVER -P -t $NEW -X enable.idempotence=true -X queue.buffering.max.messages=1000000"
)
_CONSUME: Final = "strandline consume $TOPIC --server $SERVER"
_PRODUCE: Final = "strandline produce $NEW --server $SERVER"
_FROM_PIPE: Final = "read_ndjson('/dev/stdin')"
_FROM_CSV: Final = "read_csv('$FILE', all_varchar = true)"
_WITH_REGISTRY: Final = "--schema-registry $REGISTRY"


def _load_with_duckdb(source: str) -> str:
    options = "header false, quote '', delimiter '|'"
    return f"$PEER duckdb \"copy (select id, to_json(t) from {source} t) to '/dev/stdout' ({options})\" | {_WRITE} -K '|'"


def _load_rows(name: str, shape: str, input_format: str, source: str) -> Row:
    command = f"{_PRODUCE} -f $FILE --format {input_format} --key-field id"
    return Row(name, Job.LOAD, shape, command, "DuckDB, kcat", _load_with_duckdb(source))


ROWS: Final = (
    Row("consume", Job.PRINT, "flat", _CONSUME, "kcat", _READ),
    Row("consume-control", Job.PRINT, "flat", "$PEER cat $SERVER $TOPIC $COUNT", "kcat", _READ),
    Row("consume-large", Job.PRINT, "large", _CONSUME, "kcat", _READ, divisor=25),
    Row(
        "consume-show",
        Job.PRINT,
        "flat",
        f"{_CONSUME} --show offset,key",
        "kcat",
        rf"{_READ} -f '%o\t%k\t%s\n'",
    ),
    Row("consume-json", Job.PRINT, "flat", f"{_CONSUME} --json", "kcat", f"{_READ} -J"),
    Row(
        "consume-key",
        Job.FIND,
        "flat",
        f"{_CONSUME} --key order-7",
        "kcat, grep",
        f"{_READ} -K '|' | grep '^order-7|'",
    ),
    Row(
        "consume-group",
        Job.PRINT,
        "flat",
        f"{_CONSUME} --group $NEW",
        "kcat",
        f"{_READ} -o beginning -G $NEW $TOPIC",
    ),
    *(
        Row(
            f"consume-{shape}",
            Job.PRINT,
            shape,
            f"{_CONSUME} {_WITH_REGISTRY}",
            "script",
            "$PEER consume $SERVER $TOPIC $REGISTRY $SHAPE $COUNT",
        )
        for shape in SCHEMA_SHAPES
    ),
    Row(
        "search-text", Job.SEARCH, "flat", '{"text": "absent"}', "kcat, grep", f"{_READ} | (! grep -i absent)"
    ),
    Row(
        "search-field",
        Job.SEARCH,
        "flat",
        '{"fields": "total > 1000"}',
        "kcat, DuckDB",
        f'{_READ} | $PEER duckdb "from {_FROM_PIPE} where total > 1000"',
    ),
    Row("produce", Job.LOAD, "flat", f"cat $FILE | {_PRODUCE}", "kcat", f"cat $FILE | {_WRITE}"),
    Row(
        "produce-control",
        Job.LOAD,
        "flat",
        "cat $FILE | $PEER send $SERVER $NEW",
        "kcat",
        f"cat $FILE | {_WRITE}",
    ),
    Row("produce-large", Job.LOAD, "large", f"{_PRODUCE} -f $FILE", "kcat", f"{_WRITE} -l $FILE", divisor=25),
    _load_rows("produce-rows", "flat", "json", "read_ndjson('$FILE')"),
    _load_rows("produce-spaced", "spaced", "json", "read_ndjson('$FILE')"),
    _load_rows("produce-csv", "csv", "csv", _FROM_CSV),
    Row(
        "produce-csv-control",
        Job.LOAD,
        "csv",
        "$PEER send_csv $SERVER $NEW < $FILE",
        "DuckDB, kcat",
        _load_with_duckdb(_FROM_CSV),
    ),
    Row(
        "produce-json",
        Job.LOAD,
        "envelope",
        f"{_PRODUCE} -f $FILE --json",
        "DuckDB, kcat",
        _load_with_duckdb("(select key as id, value from read_ndjson('$FILE'))"),
    ),
    *(
        Row(
            f"produce-{shape}",
            Job.LOAD,
            shape,
            f"{_PRODUCE} -f $FILE {_WITH_REGISTRY} --subject $SHAPE-value",
            "script",
            "$PEER produce $SERVER $NEW $REGISTRY $SHAPE < $FILE",
            divisor,
        )
        for shape, divisor in (("avro", 1), ("protobuf", 5), ("jsonschema", 10))
    ),
    Row(
        "export",
        Job.EXPORT,
        "nested",
        "strandline export $TOPIC $OUT --values json --server $SERVER",
        "kcat, DuckDB",
        f"{_READ} | $PEER duckdb \"copy (from {_FROM_PIPE}) to '$OUT' (format parquet)\"",
    ),
    Row(
        "read",
        Job.FIND,
        "nested",
        'python -P -c "import pyarrow, strandline; '
        "print(len(pyarrow.table(strandline.read('$TOPIC', server='$SERVER', values='json'))))\"",
        "kcat, DuckDB",
        f'{_READ} | $PEER duckdb "create table orders as from {_FROM_PIPE}"',
    ),
    Row(
        "copy",
        Job.COPY,
        "flat",
        "strandline topics copy $TOPIC $NEW --server $SERVER",
        "kcat",
        f"{_READ} -K '|' | {_WRITE} -K '|'",
    ),
    Row(
        "describe",
        Job.DESCRIBE,
        "empty",
        "strandline topics describe $TOPIC --server $SERVER",
        "script",
        "$PEER describe $SERVER $TOPIC",
        divisor=500,
    ),
)
