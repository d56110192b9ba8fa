"""The two types for which Spark rejects a whole Parquet file: a time of day, and a timestamp in nanoseconds."""

import pyarrow as pa

from strandline_client.schemas.columnar import field_names, shapes


def readable_type(data_type: pa.DataType) -> pa.DataType:
    """Return a scalar type itself, or its replacement if Spark cannot read it."""
    if pa.types.is_time(data_type):
        return pa.string()
    return pa.timestamp("us", data_type.tz) if shapes.has_nanoseconds(data_type) else data_type


def find_unreadable(schema: pa.Schema) -> str | None:
    """Return the path and the type of the first field that Spark cannot read, if there is one."""
    for path, field in field_names.walk(pa.struct(schema)):
        if readable_type(field.type) != field.type:
            return f"{path} ({field.type})"
    return None
