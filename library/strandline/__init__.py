"""Reads a Kafka topic as a table, for DuckDB, Polars, pandas and anything else that accepts Arrow.

    import duckdb, strandline

    orders = strandline.read("orders", server="localhost:9092", start="2h", values="json")
    duckdb.sql("select value.status, count(*) from orders group by 1")

The names in `__all__` are public, and those of the other Strandline packages are not. `read` needs the extra `arrow`.
"""

from strandline._errors import MissingRecordsError, ReadError, ReadWarning
from strandline._read import read
from strandline._records import PartitionRange, Records

__all__ = [
    "MissingRecordsError",
    "PartitionRange",
    "ReadError",
    "ReadWarning",
    "Records",
    "__version__",
    "read",
]

__version__: str


def __getattr__(name: str) -> str:
    """Look up `__version__` on first use, because reading the package's metadata would slow down every import."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib.metadata import version

    return version("strandline")
