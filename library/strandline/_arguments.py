"""Translates the arguments of `read` as `strandline export` translates its options. Wrong arguments raise ValueError."""

import operator
import os
import time
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

import pyarrow as pa

from strandline_cli.client.connection import Target
from strandline_cli.client.positions import warn_about_months
from strandline_cli.export_choices import KEY_FORMATS, VALUE_FORMATS, bucket_source, cluster_source
from strandline_cli.store.bucket import BucketChoice
from strandline_cli.store.layout import DEFAULT_DATA_DIR
from strandline_client.kafka import settings as client_settings
from strandline_client.reading import positions
from strandline_client.reading.positions import Kind, Position
from strandline_client.reading.source import OpenSource
from strandline_client.schemas.columns import check_options
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.registry_settings import open_registry
from strandline_workers.export.ranges import Selection
from strandline_workers.export.reader import Decoding

_Path = str | os.PathLike[str]
_SERVERS = "bootstrap.servers"


class Formats(NamedTuple):
    """The arguments that choose the decoding."""

    keys: str | None
    values: str | None
    key_schema: pa.Schema | pa.DataType | None
    schema: pa.Schema | pa.DataType | None
    schema_registry: str | None
    schema_registry_properties: _Path | None
    ignore_unknown_fields: bool
    spark_types: bool


class Brokers(NamedTuple):
    """The arguments that choose brokers."""

    server: str | None
    data_dir: _Path | None
    properties: _Path | None
    settings: Mapping[str, str] | None


class Bucket(NamedTuple):
    """The arguments that choose a bucket."""

    bucket: _Path | None
    cluster: str | UUID | None
    endpoint_url: str | None
    region: str | None
    path_style: bool | None
    ca_file: _Path | None
    credentials_directory: _Path | None


def selection(
    topic: str,
    start: str | int | datetime | timedelta,
    end: str | int | datetime | timedelta,
    partitions: int | Iterable[int] | None,
) -> Selection:
    """Return the records that the arguments select."""
    if not isinstance(topic, str) or not topic or not topic.isascii():
        raise ValueError(f"{topic!r} is not the name of a topic")
    chosen = None if partitions is None else _partition_numbers(partitions)
    now_ms = time.time_ns() // 1_000_000
    return Selection(topic, _position(start, now_ms), _position(end, now_ms), chosen)


def _partition_numbers(partitions: int | Iterable[int]) -> list[int]:
    given = partitions if isinstance(partitions, Iterable) else [partitions]
    try:
        numbers = [operator.index(partition) for partition in given]
    except TypeError:
        raise ValueError(
            f"partitions must be an integer or several integers, but is {partitions!r}"
        ) from None
    if min(numbers, default=0) < 0:
        raise ValueError(f"there is no partition {min(numbers)}; partitions are numbered from 0")
    return numbers


def _position(value: str | int | datetime | timedelta, now_ms: int) -> Position:
    if isinstance(value, timedelta):
        if value < timedelta():
            raise ValueError(f"an age must be positive, but is {value}")
        age_ms = value // timedelta(milliseconds=1)
        return Position(Kind.TIME, max(now_ms - age_ms, 0))
    if isinstance(value, datetime):
        return positions.parse(value.isoformat(), now_ms)
    warn_about_months(str(value))
    return positions.parse(str(value), now_ms)


def decoding(formats: Formats) -> Decoding:
    """Return the decoding, and connect to the registry if there is one."""
    if formats.values not in (None, *VALUE_FORMATS):
        raise ValueError(f"values must be one of {', '.join(VALUE_FORMATS)}, but is {formats.values!r}")
    if formats.keys not in (None, *KEY_FORMATS):
        raise ValueError(f"keys must be one of {', '.join(KEY_FORMATS)}, but is {formats.keys!r}")
    try:
        check_options("key", formats.keys, formats.key_schema)
        check_options("value", formats.values, formats.schema)
    except SchemaError as error:
        raise ValueError(str(error)) from None
    properties = _optional_path(formats.schema_registry_properties)
    registry = None
    if formats.schema_registry is not None:
        registry = open_registry(formats.schema_registry, properties)
    elif properties is not None:
        raise ValueError("schema_registry_properties needs schema_registry")
    return Decoding(
        formats.keys,
        formats.values,
        formats.key_schema,
        formats.schema,
        registry,
        bool(formats.ignore_unknown_fields),
        bool(formats.spark_types),
    )


def source(brokers: Brokers, bucket: Bucket) -> OpenSource:
    """Return the bucket as the source if one is named, and otherwise the brokers."""
    if bucket.bucket is None:
        _reject_given(bucket, "needs bucket")
        return cluster_source(_target(brokers))
    _reject_given(brokers, "selects brokers, so it cannot be combined with bucket")
    name = os.fspath(bucket.bucket)
    if not name:
        raise ValueError("bucket is empty; name a bucket, or omit the argument to read from the brokers")
    if "://" not in name:
        # Later streams must find a directory even if the working directory has changed.
        name = str(Path(name).expanduser().absolute())
    endpoint_url = _or_variable(bucket.endpoint_url, "STRANDLINE_TIERING_ENDPOINT_URL")
    region = _or_variable(bucket.region, "STRANDLINE_TIERING_REGION")
    given_path_style = None if bucket.path_style is None else str(bucket.path_style)
    path_style = _or_variable(given_path_style, "STRANDLINE_TIERING_PATH_STYLE") or "auto"
    ca_file = _or_variable(_optional_path(bucket.ca_file), "STRANDLINE_TIERING_CA_FILE")
    credentials_directory = _or_variable(
        _optional_path(bucket.credentials_directory), "STRANDLINE_TIERING_CREDENTIALS_DIRECTORY"
    )
    choice = BucketChoice(
        name, endpoint_url, region, Path(DEFAULT_DATA_DIR), path_style.lower(), ca_file, credentials_directory
    )
    cluster_id = None if bucket.cluster is None else UUID(str(bucket.cluster))
    return bucket_source(choice, cluster_id)


def _target(brokers: Brokers) -> Target:
    """Take the address from the first of `server`, `data_dir`, the settings, the environment and the default directory."""
    properties = _optional_path(_or_variable(brokers.properties, "STRANDLINE_PROPERTIES"))
    given_settings = {name: _setting_text(value) for name, value in (brokers.settings or {}).items()}
    settings = client_settings.combine(properties, given_settings).values
    server = brokers.server
    if not isinstance(server, str | None):
        raise ValueError('server must be a string, such as "HOST:PORT" or "HOST:PORT,HOST:PORT"')
    if server is None and brokers.data_dir is None:
        client_settings.reject_misspelling(settings, _SERVERS)
        server = _or_variable(settings.get(_SERVERS), "STRANDLINE_SERVER")
    settings.pop(_SERVERS, None)
    if server is not None and not server.strip(", "):
        raise ValueError("the server is empty; give HOST:PORT, or omit it to read the cluster of data_dir")
    return Target(server, _optional_path(brokers.data_dir) or Path(DEFAULT_DATA_DIR), settings)


def _setting_text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _reject_given(arguments: Brokers | Bucket, problem: str) -> None:
    for name, value in arguments._asdict().items():
        if value is not None:
            raise ValueError(f"{name} {problem}")


def _or_variable(value: _Path | None, variable: str) -> str | None:
    """Return an argument, or else the environment variable. An empty variable counts as missing."""
    if value is not None:
        return os.fspath(value)
    return os.environ.get(variable) or None


def _optional_path(value: _Path | None) -> Path | None:
    """Expand `~`, as the shell does for the command."""
    if value == "":
        raise ValueError("a path is empty; name a file or a directory, or omit the argument")
    return None if value is None else Path(value).expanduser()
