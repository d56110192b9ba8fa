"""A mock of a REST catalog with one table, which also issues tokens and signs requests to S3.

It checks a commit's requirements, as every catalog does. A `Service` adds the restrictions of one product, which
docs/guides/iceberg.md lists.
"""

import contextlib
import http.server
import json
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import unquote_plus

from pyiceberg.exceptions import CommitFailedException
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest
from pyiceberg.table.metadata import TableMetadata, new_table_metadata
from pyiceberg.table.sorting import SortOrder
from pyiceberg.table.update import update_table_metadata
from pyiceberg.transforms import DayTransform

from strandline_workers.table.schema import first_schema

TOKEN = "issued-token"


class Request(NamedTuple):
    path: str
    authorization: str
    body: str


class Service(NamedTuple):
    needs_location: bool = False
    max_metadata_bytes: float = float("inf")
    shows_history: bool = True
    """False if a table has only its current snapshot, without a parent."""
    metadata_properties: tuple[str, ...] | None = None
    """The only properties under `write.metadata.` that a table may have, or None if it may have any."""


GENERIC = Service()
SERVICES = {
    "glue": Service(needs_location=True, max_metadata_bytes=20_000_000),
    "s3tables": Service(max_metadata_bytes=5_000_000),
    "biglake": Service(max_metadata_bytes=1_000_000),
    "nessie": Service(shows_history=False),
    "lakekeeper": Service(
        metadata_properties=("delete-after-commit.enabled", "previous-versions-max", "compression-codec")
    ),
}


class InvalidInputError(Exception):
    """The catalog responds with status 400."""


def _error(status: int, kind: str, message: object) -> tuple[int, dict[str, Any]]:
    return status, {"error": {"code": status, "type": kind, "message": str(message)}}


class MockCatalog:
    """Denies every path that does not belong to a catalog."""

    def __init__(self, location: str, service: Service) -> None:
        columns = first_schema()
        day = PartitionField(columns.find_field("timestamp").field_id, 1000, DayTransform(), "timestamp_day")
        self._location = location
        self._service = service
        self.metadata: TableMetadata | None = new_table_metadata(
            columns, PartitionSpec(day), SortOrder(), location, {}
        )
        """None if the table does not exist."""
        self.namespace_properties = {"location": location}
        self.url = ""
        self.table_config: dict[str, str] = {}
        """The settings that come with the table, such as credentials for the storage."""
        self.required_scope = ""
        self.requests: list[Request] = []

    def respond(self, request: Request) -> tuple[int, dict[str, Any]]:
        self.requests.append(request)
        if request.path == "/token":
            if self.required_scope not in unquote_plus(request.body):
                return 400, {"error": "invalid_scope"}
            return 200, {"access_token": TOKEN, "token_type": "bearer", "expires_in": 3600}
        if request.path.startswith("/v1/config"):
            return 200, {"defaults": {}, "overrides": {}}
        if request.path == "/v1/aws/s3/sign":
            signature = "AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/s3/aws4_request, Signature=0"
            return 200, {"uri": json.loads(request.body)["uri"], "headers": {"Authorization": [signature]}}
        if not request.path.startswith("/v1/namespaces/"):
            return 403, {"error": {"code": 403, "message": "denied"}}
        if "/tables" not in request.path:
            return 200, {"namespace": ["shop"], "properties": self.namespace_properties}
        return self._respond_for_table(request)

    def _respond_for_table(self, request: Request) -> tuple[int, dict[str, Any]]:
        try:
            if request.path.endswith("/tables"):
                self._create(json.loads(request.body))
            elif request.body:
                self._commit(CommitTableRequest.model_validate_json(request.body))
        except InvalidInputError as error:
            return _error(400, "InvalidInputException", error)
        except CommitFailedException as error:
            return _error(409, "CommitFailedException", error)
        if self.metadata is None:
            return _error(404, "NoSuchTableException", "no such table")
        metadata = json.loads(self.metadata.model_dump_json())
        if not self._service.shows_history:
            metadata["snapshots"] = [
                last | {"parent-snapshot-id": None} for last in metadata["snapshots"][-1:]
            ]
            metadata["properties"]["gc.enabled"] = "false"
        return 200, {
            "metadata-location": f"{self.metadata.location}/metadata/current.json",
            "metadata": metadata,
            "config": self.table_config,
        }

    def _create(self, fields: dict[str, Any]) -> None:
        if self._service.needs_location and not fields.get("location"):
            raise InvalidInputError("Location information cannot be null while creating an iceberg table")
        columns = Schema.model_validate(fields["schema"])
        days = PartitionSpec.model_validate(fields["partition-spec"])
        location = fields.get("location") or self._location
        self._store(new_table_metadata(columns, days, SortOrder(), location, fields["properties"]))

    def _commit(self, commit: CommitTableRequest) -> None:
        assert self.metadata is not None
        for requirement in commit.requirements:
            requirement.validate(self.metadata)
        self._store(update_table_metadata(self.metadata, commit.updates))

    def _store(self, metadata: TableMetadata) -> None:
        if len(metadata.model_dump_json(indent=2)) > self._service.max_metadata_bytes:
            raise InvalidInputError("The table metadata is too large")
        allowed = self._service.metadata_properties
        for name in metadata.properties:
            if allowed is not None and name.startswith("write.metadata.") and not name.endswith(allowed):
                raise InvalidInputError(f"The property {name} is not supported")
        self.metadata = metadata


@contextlib.contextmanager
def mock_catalog(location: str, service: Service = GENERIC) -> Iterator[MockCatalog]:
    """Serve a catalog whose empty table is stored at `location`."""
    catalog = MockCatalog(location, service)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(errors="replace")
            status, document = catalog.respond(
                Request(self.path, self.headers.get("Authorization", ""), body)
            )
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def do_POST(self) -> None:
            self.do_GET()

        def log_message(self, *_: object) -> None:
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        catalog.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield catalog
        finally:
            server.shutdown()
