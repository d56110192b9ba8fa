"""How a writer reaches the cluster, the catalog and the schema registry. This module does not need the extra `iceberg`."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from strandline_client.kafka.endpoint import Endpoint


@dataclass(frozen=True)
class Access:
    """The writer calls both functions again after a failure, so that it picks up rotated credentials.

    They may raise CommandError, whose message becomes that of the status.
    """

    source: Callable[[], Endpoint]
    catalog: Callable[[], Mapping[str, str]]
    """Returns pyiceberg's properties, and optionally the catalog's `name`."""
    registry_properties: Path | None = None
    """The file with the schema registry's credentials and TLS settings."""
    reserved_location: str | None = None
    """The cluster's own prefix, such as `s3://logs/demo`. The writer stalls if the table is stored under it."""
    allows_local_files: bool = True
    """False in a pod, whose files no engine can read and which loses them when it is replaced."""
    copied_from: str | None = None
    """The id of the cluster of which this cluster is a copy. The writer stalls at a table that follows that cluster."""
