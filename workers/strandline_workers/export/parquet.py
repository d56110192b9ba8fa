"""Writes rows to a Parquet file that is either complete or absent, and reads the types of such a file.

An export can fail or be interrupted halfway. The rows therefore go to a temporary file in the destination's directory,
which is synced and renamed only after the last row. Until then, an earlier file of that name stays intact.

The temporary file is named `.strandline-export-*.tmp`, and only `kill -9` or a crash of the machine leaves it behind.
Each batch of rows becomes one row group.
"""

import contextlib
import os
import secrets
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from strandline_client.errors import CommandError
from strandline_tiered.stores.file_sync import sync_file

_COMPRESSION: Final = "zstd"


def check_destination(path: Path) -> None:
    """Raise CommandError if a finished file could not take this name, or would replace what it must not."""
    try:
        if str(path) == "-" or (path.exists() and not path.is_file()):
            raise CommandError(f"{path} is not a regular file; name a file such as records.parquet")
        # The final rename would replace even a write-protected file, so the protection is checked here.
        if path.exists() and not os.access(path, os.W_OK):
            raise CommandError(f"{path} is write-protected; remove it, or name another file")
        if not path.resolve().parent.is_dir():
            raise CommandError(f"there is no directory {path.resolve().parent}; create it first")
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from None


def write_file(path: Path, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
    """Write a row group for each batch into a temporary file, and then rename it to `path`. Raises CommandError."""
    destination = path.resolve()  # A symbolic link stays a link.
    temporary = destination.with_name(f".strandline-export-{secrets.token_hex(8)}.tmp")
    try:
        with temporary.open("xb") as file:
            with contextlib.suppress(FileNotFoundError):
                shutil.copymode(destination, temporary)
            with pq.ParquetWriter(file, schema, compression=_COMPRESSION) as writer:
                for batch in batches:
                    writer.write_batch(batch)
            file.flush()
            sync_file(file.fileno())
        temporary.replace(destination)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror or error}") from None
    except pa.ArrowNotImplementedError as error:
        raise CommandError(
            f"Parquet cannot store these records: {error}; export them as bytes or text"
        ) from None
    finally:
        with contextlib.suppress(OSError):
            temporary.unlink()


def read_column_type(path: Path, column: str) -> pa.DataType:
    """Return the type of a column of an earlier export. Raises CommandError."""
    try:
        return pq.read_schema(path).field(column).type
    except (OSError, KeyError, pa.ArrowException) as error:
        raise CommandError(f"{path} is not a Parquet file with a column {column}: {error}") from None
