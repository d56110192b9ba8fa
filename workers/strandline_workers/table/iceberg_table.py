"""Creates and loads the Iceberg table that a Table writes to, and checks that the writer may append to it.

A *Table* is Strandline's resource that copies one topic into one Iceberg table. Other programs can change that table at
any time, so every load repeats these checks:

- The table's files are stored neither among the cluster's own objects nor, for a pod, on a local disk.
- The table has the format version, the partitioning and the optional fields that the writer needs.
- The table's checkpoint, which records the offsets that were copied, belongs to this Table and this topic.
"""

import contextlib
import logging
import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import urlparse

from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import (
    BadRequestError,
    NoSuchNamespaceError,
    NoSuchTableError,
    TableAlreadyExistsError,
)
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import DayTransform

from strandline_cluster.model.table import TableIdentity, TableReason, TableSpec
from strandline_workers.table import lineage, schema, services, storage
from strandline_workers.table.access import Access
from strandline_workers.table.catalog import Failures, open_catalog
from strandline_workers.table.checkpoint import KEY, Checkpoint
from strandline_workers.table.errors import NEW_TABLE, ProblemError, SupersededError

logger = logging.getLogger(__name__)

FORMAT_VERSION: Final = 2
DELETES_OLD_METADATA: Final = "write.metadata.delete-after-commit.enabled"
# The properties of a new table. Each commit writes a metadata file, so only the latest ones are kept.
_PROPERTIES: Final = {
    "format-version": str(FORMAT_VERSION),
    DELETES_OLD_METADATA: "true",
    "write.metadata.previous-versions-max": "10",
}
_FIRST_PARTITION_FIELD_ID: Final = 1000
"""Iceberg numbers the fields of a partition spec from 1000."""


class IcebergTable:
    """An open catalog and the last loaded state of one table in it. The constructor creates a missing table.

    The constructor and the methods block on I/O, and report failures as ProblemError.
    """

    def __init__(self, spec: TableSpec, identity: TableIdentity, access: Access) -> None:
        self.name = spec.table
        self.failures = Failures()
        self.cleanup_failure: str | None = None
        """Why the last deletion of unused files failed, or None. The writer reports this as a warning."""
        self._spec = spec
        self._identity = identity
        self._reserved_location = access.reserved_location
        self._allows_local_files = access.allows_local_files
        self._copied_from = access.copied_from
        self._catalog_properties = access.catalog
        properties = self._read_properties()
        self._catalog_address = _address_of(properties)
        self.catalog = self._open_catalog(properties)
        with contextlib.ExitStack() as on_failure, self.failures.translated(f"load or create {self.name}"):
            on_failure.callback(self.close)
            self.loaded: Table = self._load_or_create()
            """The table as of the last load or commit."""
            self.checkpoint: Checkpoint | None = self._check_and_read_checkpoint(self.loaded)
            """The checkpoint of `loaded`."""
            self.rules = services.find_rules(properties["uri"], self.loaded.location())
            storage.switch_to(self.loaded)
            on_failure.pop_all()

    @property
    def metadata(self) -> TableMetadata:
        """The metadata as of the last load or commit."""
        return self.loaded.metadata

    @property
    def has_outdated_property(self) -> bool:
        """Whether the copy of the checkpoint in the table's properties differs from the current snapshot's.

        A rollback changes the current snapshot but not the properties, which then claim records that the table no
        longer has. The next commit corrects the property.
        """
        return self.checkpoint is not None and self.metadata.properties.get(KEY) != self.checkpoint.to_json()

    def close(self) -> None:
        """Close the catalog's connections."""
        self.catalog.close()

    def reconnect(self) -> None:
        """Read the catalog's properties again, and authenticate with them. Call `reload` afterwards.

        Raises SupersededError if they name another catalog, which cannot tell whether an earlier commit was applied.
        """
        properties = self._read_properties()
        if _address_of(properties) != self._catalog_address:
            raise SupersededError
        previous, self.catalog = self.catalog, self._open_catalog(properties)
        previous.close()

    def reload(self) -> None:
        """Load the table and its checkpoint again."""
        with self.failures.translated(f"load {self.name}"):
            try:
                loaded = self.catalog.load_table(self.name)
            except NoSuchTableError:
                raise ProblemError(
                    TableReason.CHECKPOINT_LOST, f"{self.name} was dropped; the writer creates it again"
                ) from None
            self.loaded, self.checkpoint = loaded, self._check_and_read_checkpoint(loaded)
            storage.switch_to(self.loaded)

    def keep_metadata_small(self) -> None:
        """Assume the lowest known limit on the metadata from now on, unless the catalog's limit is known."""
        if self.rules.max_metadata_bytes is None:
            self.rules = services.SMALL_METADATA
            logger.warning("the catalog may limit the metadata of %s, so fewer snapshots are kept", self.name)

    def delete_files(self, locations: Iterable[str]) -> None:
        """Delete files that no snapshot uses or can come to use. A failure only leaves orphans, so it is not raised."""
        for location in locations:
            try:
                self.loaded.io.delete(location)
            except FileNotFoundError:
                continue
            except Exception as error:  # noqa: BLE001 - the libraries have no common base class
                self.cleanup_failure = (
                    f"cannot delete unused files of {self.name} ({self.failures.describe(error)})"
                )
                return

    def _read_properties(self) -> Mapping[str, str]:
        with self.failures.translated("open the catalog"):
            properties = self._catalog_properties()
        self.failures.learn_secrets(properties)
        self._check_location(properties.get("warehouse", ""))
        return properties

    def _open_catalog(self, properties: Mapping[str, str]) -> Catalog:
        with self.failures.translated("open the catalog"):
            return open_catalog(properties, self.failures)

    def _load_or_create(self) -> Table:
        with contextlib.suppress(NoSuchTableError, NoSuchNamespaceError):
            return self.catalog.load_table(self.name)
        *levels, _ = self.name.split(".")  # Each level of the namespace must exist before the next one.
        for depth in range(1, len(levels) + 1):
            self._create_namespace(tuple(levels[:depth]))
        with contextlib.suppress(TableAlreadyExistsError):  # A second writer was faster.
            try:
                self._create_table(location=None)
            except BadRequestError as rejection:
                if "location" not in str(rejection).lower():
                    raise
                self._create_table(self._choose_location(rejection))
            logger.info("created the table %s", self.name)
        return self.catalog.load_table(self.name)

    def _create_table(self, location: str | None) -> None:
        """Create the table. Without `location`, the catalog chooses one."""
        columns = schema.first_schema()
        day = PartitionField(
            columns.find_field("timestamp").field_id,
            _FIRST_PARTITION_FIELD_ID,
            DayTransform(),
            "timestamp_day",
        )
        self.catalog.create_table(
            self.name, columns, location, partition_spec=PartitionSpec(day), properties=dict(_PROPERTIES)
        )

    def _choose_location(self, rejection: BadRequestError) -> str:
        """Return a location for a catalog that has rejected a table without one. Raises ProblemError."""
        namespace, _, table_name = self.name.rpartition(".")
        location = services.new_table_location(self.catalog.load_namespace_properties(namespace), table_name)
        if location is None:
            raise ProblemError(
                TableReason.CATALOG_UNAVAILABLE,
                f"the catalog needs a location for {self.name} ({self.failures.describe(rejection)}); give the namespace "
                f"{namespace} the property location, such as s3://BUCKET/{namespace}; in AWS Glue, that is the "
                "database's LocationUri",
            )
        self._check_location(location)
        return location

    def _create_namespace(self, namespace: tuple[str, ...]) -> None:
        """Create a namespace unless it exists."""
        # Look first, because a user who may create tables need not have the permission to create namespaces.
        try:
            self.catalog.load_namespace_properties(namespace)
        except NoSuchNamespaceError:
            self.catalog.create_namespace_if_not_exists(namespace)

    def _check_and_read_checkpoint(self, table: Table) -> Checkpoint | None:
        """Return the checkpoint, or None for a new table. Raises ProblemError if this Table may not append.

        This also registers the storage credentials that came with the table, so that error messages hide them.
        """
        self.failures.learn_secrets(table.io.properties)
        locations = table.location_provider()
        for location in (table.location(), locations.data_path, locations.metadata_path):
            self._check_location(location)
            if not self._allows_local_files and _is_local(location):
                raise ProblemError(
                    TableReason.WAREHOUSE_NOT_ALLOWED,
                    f"the catalog stores {self.name} in a local directory, so its files would be lost with the writer's "
                    f"pod; give the catalog a warehouse in an object store, and then drop the table or {NEW_TABLE}",
                )
        checkpoint = lineage.find_checkpoint(self.name, table.metadata)
        difference = _layout_difference(table.metadata)
        if difference is not None:
            raise ProblemError(
                TableReason.FOREIGN_TABLE, f"{self.name} {difference}; change that, or {NEW_TABLE}"
            )
        if checkpoint is None:
            return None
        if checkpoint.owner != self._identity:
            raise ProblemError(
                TableReason.OWNED_BY_ANOTHER_TABLE,
                f"{self.name} belongs to the Table {checkpoint.owner}, but this is {self._identity}; use that "
                f"namespace and name in metadata, or {NEW_TABLE}",
            )
        if self._copied_from is not None and checkpoint.cluster_id == self._copied_from:
            raise ProblemError(
                TableReason.OWNED_BY_ANOTHER_TABLE,
                f"{self.name} belongs to a Table of the cluster {self._copied_from}, and this Cluster is a copy of it; "
                f"if this Cluster replaces that one, remove its spec.bootstrap.source; otherwise {NEW_TABLE}",
            )
        if checkpoint.topic != self._spec.topic:
            raise ProblemError(
                TableReason.TOPIC_RECREATED,
                f"{self.name} has the records of {checkpoint.topic}, but spec.topic is {self._spec.topic}; {NEW_TABLE}",
            )
        return checkpoint

    def _check_location(self, location: str) -> None:
        """Raise ProblemError if a location is inside the one that the cluster uses for tiered storage."""
        if self._reserved_location and _as_prefix(location).startswith(_as_prefix(self._reserved_location)):
            raise ProblemError(
                TableReason.WAREHOUSE_NOT_ALLOWED,
                f"{self.name} would be stored under {self._reserved_location}, which belongs to the cluster's tiered "
                "storage; give the catalog a warehouse with another prefix or bucket",
            )


def _address_of(properties: Mapping[str, str]) -> dict[str, str | None]:
    """Return the properties that select a catalog."""
    return {name: properties.get(name) for name in ("uri", "warehouse", "prefix", "name")}


def _is_local(location: str) -> bool:
    return urlparse(location).scheme in ("", "file")


def _as_prefix(location: str) -> str:
    """Return a location with a final slash, and with one spelling for the schemes that mean the same."""
    location = re.sub(r"^s3[an]:", "s3:", location)
    location = re.sub(r"^gcs:", "gs:", location)
    # abfss://CONTAINER@ACCOUNT.dfs.core.windows.net becomes az://CONTAINER@ACCOUNT.
    location = re.sub(r"^(?:abfs|wasb)s?://([^/.]+)[^/]*", r"az://\1", location)
    return location.removeprefix("file://").rstrip("/") + "/"


def _layout_difference(metadata: TableMetadata) -> str | None:
    """Return how a table differs from one that the writer can append to."""
    if metadata.format_version != FORMAT_VERSION:
        return f"has format version {metadata.format_version} instead of {FORMAT_VERSION}"
    columns = metadata.schema()
    partitioning = [
        (columns.find_column_name(field.source_id), field.transform) for field in metadata.spec().fields
    ]
    if partitioning != [("timestamp", DayTransform())]:
        return "is not partitioned by the day of the column timestamp alone"
    name = schema.find_required(columns.as_struct())
    if name is not None:
        return f"has the required field {name}, but all fields must be optional"
    return None
