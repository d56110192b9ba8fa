"""A mock of a REST catalog with one table, which also issues tokens and signs requests to S3."""

from __future__ import annotations

import contextlib
import http.server
import json
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import unquote_plus

from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.table import CommitTableRequest
from pyiceberg.table.metadata import new_table_metadata
from pyiceberg.table.sorting import SortOrder
from pyiceberg.table.update import update_table_metadata
from pyiceberg.transforms import DayTransform

from strandline_cli.table.schema import first_schema

TOKEN = "issued-token"


class Request(NamedTuple):
    path: str
    authorization: str
    body: str


class MockCatalog:
    """Accepts every commit, and denies every path that does not belong to a catalog."""

    def __init__(self, location: str) -> None:
        columns = first_schema()
        day = PartitionField(columns.find_field("timestamp").field_id, 1000, DayTransform(), "timestamp_day")
        self._metadata = new_table_metadata(columns, PartitionSpec(day), SortOrder(), location, {})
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
        if request.body:
            updates = CommitTableRequest.model_validate_json(request.body).updates
            self._metadata = update_table_metadata(self._metadata, updates)
        return 200, {
            "metadata-location": f"{self._metadata.location}/metadata/current.json",
            "metadata": json.loads(self._metadata.model_dump_json()),
            "config": self.table_config,
        }


@contextlib.contextmanager
def mock_catalog(location: str) -> Iterator[MockCatalog]:
    """Serve a catalog whose empty table is stored at `location`."""
    catalog = MockCatalog(location)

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
