"""What managed catalogs demand beyond Iceberg's REST specification. This module does no I/O.

- AWS Glue does not choose the location of a new table.
- Google's BigLake limits a table's metadata to 1 MB.
- Amazon S3 Tables expires snapshots and removes unused files itself, and lets no client delete a file.

A checkpoint takes about 75 bytes per partition, in each snapshot and in a table property. That limits a topic to about
4,000 partitions in BigLake, and to about 6,000 in Glue, whose properties may have 512,000 characters. The writer's usual
expiry keeps the metadata below Glue's limit of 20 MB.
"""

import re
import uuid
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urlparse


class ServiceRules(NamedTuple):
    """How a catalog restricts the writer's maintenance of a table."""

    max_metadata_bytes: int | None = None
    """The size of compact JSON below which the writer keeps the table's metadata, or None if no limit is known. It is a
    fifth below the service's limit, which leaves room for other engines' commits and for another formatting."""
    maintains_table: bool = False
    """Whether the service decides how long snapshots stay, and deletes all unused files."""


UNRESTRICTED: Final = ServiceRules()
SMALL_METADATA: Final = ServiceRules(max_metadata_bytes=800_000)
"""The rules of BigLake, which has the lowest known limit."""
S3_TABLES: Final = ServiceRules(max_metadata_bytes=4_000_000, maintains_table=True)
"""Users have reported a limit of 5 MB, above which the service does not even load the table."""


def find_rules(catalog_uri: str, table_location: str) -> ServiceRules:
    """Return the rules for a table."""
    # Only the bucket's name identifies S3 Tables, because Glue's endpoint also serves its tables.
    if urlparse(table_location).netloc.endswith("--table-s3"):
        return S3_TABLES
    host = urlparse(catalog_uri).hostname or ""
    return SMALL_METADATA if host.endswith(".googleapis.com") else UNRESTRICTED


def new_table_location(namespace_properties: Mapping[str, str], table_name: str) -> str | None:
    """Return an unused directory in a namespace's location, or None if the namespace has no location."""
    parent = namespace_properties.get("location")
    if not parent:
        return None
    parent = re.sub(r"^s3[an]:", "s3:", parent)  # Glue rejects Hadoop's schemes.
    # A renamed table keeps its directory. If two tables shared one, each would remove the other's files as orphans.
    return f"{parent.rstrip('/')}/{table_name}-{uuid.uuid4().hex}"
