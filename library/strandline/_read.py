"""`read`. It imports the implementation on its first call, so that importing the package is quick."""

import warnings
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from os import PathLike
from typing import TYPE_CHECKING, Literal

from strandline._errors import ReadWarning, public_errors
from strandline._records import Records

if TYPE_CHECKING:
    from uuid import UUID

    import pyarrow as pa


def read(
    topic: str,
    *,
    start: str | int | datetime | timedelta = "beginning",
    end: str | int | datetime | timedelta = "end",
    partitions: int | Iterable[int] | None = None,
    values: Literal["bytes", "text", "json"] | None = None,
    keys: Literal["bytes", "text", "json", "int", "long", "uuid"] | None = None,
    schema: pa.Schema | pa.DataType | None = None,
    key_schema: pa.Schema | pa.DataType | None = None,
    ignore_unknown_fields: bool = False,
    spark_types: bool = False,
    schema_registry: str | None = None,
    schema_registry_properties: str | PathLike[str] | None = None,
    server: str | None = None,
    data_dir: str | PathLike[str] | None = None,
    properties: str | PathLike[str] | None = None,
    settings: Mapping[str, str] | None = None,
    bucket: str | PathLike[str] | None = None,
    cluster: str | UUID | None = None,
    endpoint_url: str | None = None,
    region: str | None = None,
    path_style: bool | None = None,
    ca_file: str | PathLike[str] | None = None,
    credentials_directory: str | PathLike[str] | None = None,
) -> Records:
    """Return the committed records of a topic as a table that is read lazily, from the brokers or from a `bucket`.

    The call fixes the offsets and the column types. The arguments are the options of `strandline export`:

    - `start`, `end`: an offset, `-10` for the last ten records of each partition, a time, or an age such as `"2h"`.
    - `values`, `keys`: the format. The default is bytes, or the schemas of `schema_registry`.
    - `schema`, `key_schema`: the type of JSON. The default is inferred from the first 10,000 records.
    - `ignore_unknown_fields`: drop the fields that the type lacks, without an error in their rows.
    - `spark_types`: return times of day as text, and cut timestamps in nanoseconds to microseconds.
    - `server` or `data_dir`, with client `properties` from a file and further `settings`: the brokers.
    - `bucket` and the arguments after it: the bucket to read instead, which needs no running broker.

    Raises ReadError, ValueError for a wrong argument, and ModuleNotFoundError without the extra `arrow`.
    """
    from strandline_workers.extras import require_arrow

    require_arrow()
    from strandline import _arguments
    from strandline_workers.export.background import call_outside_loop
    from strandline_workers.export.reader import TopicReader

    selection = _arguments.selection(topic, start, end, partitions)
    formats = _arguments.Formats(
        keys,
        values,
        key_schema,
        schema,
        schema_registry,
        schema_registry_properties,
        ignore_unknown_fields,
        spark_types,
    )
    brokers = _arguments.Brokers(server, data_dir, properties, settings)
    storage = _arguments.Bucket(
        bucket, cluster, endpoint_url, region, path_style, ca_file, credentials_directory
    )

    def open_reader() -> TopicReader:
        return TopicReader(_arguments.source(brokers, storage), selection, _arguments.decoding(formats))

    with public_errors():
        reader = call_outside_loop(open_reader)
    for warning in reader.warnings:
        warnings.warn(warning, ReadWarning, stacklevel=2)
    return Records(reader)
