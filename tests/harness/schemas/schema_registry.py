"""A small schema registry on loopback, for Confluent's serializers and for the commands.

Like Karapace, it serves Protobuf as `.proto` text, and fails `format=serialized`.
"""

import json
import re
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote


class RegistryContents:
    """The schemas of a registry, and its responses."""

    def __init__(self) -> None:
        self.schemas: list[dict[str, Any]] = []
        self.subjects: dict[str, list[int]] = {}
        self.proto_texts: dict[str, str] = {}
        """`.proto` text by the Base64 descriptor that Confluent's Python serializer sends."""

    def register(self, subject: str, schema: Any, kind: str = "AVRO", **more: Any) -> int:
        """Add a version unless the subject has it, and return its id."""
        text = schema if isinstance(schema, str) else json.dumps(schema)
        stored = {
            "schema": self.proto_texts.get(text, text),
            **({} if kind == "AVRO" else {"schemaType": kind}),
        }
        stored |= {name: value for name, value in more.items() if value}
        if stored not in self.schemas:
            self.schemas.append(stored)
        schema_id, versions = self.schemas.index(stored) + 1, self.subjects.setdefault(subject, [])
        if schema_id not in versions:
            versions.append(schema_id)
        return schema_id

    def respond(self, target: str, sent: Any) -> tuple[int, Any]:
        path, _, query = target.partition("?")
        if "format=serialized" in query:
            return 500, {"error_code": 500, "message": "Internal server error"}
        if path == "/subjects":
            return 200, list(self.subjects)
        if (match := re.fullmatch(r"/schemas/ids/(\d+)", path)) and 0 < int(match[1]) <= len(self.schemas):
            return 200, self.schemas[int(match[1]) - 1]
        if match := re.fullmatch(r"/subjects/([^/]+)(?:/versions(?:/(\w+))?)?", path):
            subject = unquote(match[1])
            if sent is not None:
                kind, references = sent.get("schemaType", "AVRO"), sent.get("references")
                schema_id = self.register(subject, sent["schema"], kind, references=references)
                return 200, self._describe_version(subject, self.subjects[subject].index(schema_id) + 1)
            count = len(self.subjects.get(subject, ()))
            if match[2] is None:
                return (200, list(range(1, count + 1))) if count else (404, {"error_code": 40401})
            if 0 < (version := count if match[2] == "latest" else int(match[2])) <= count:
                return 200, self._describe_version(subject, version)
        return 404, {"error_code": 40401, "message": "Not found"}

    def _describe_version(self, subject: str, version: int) -> dict[str, Any]:
        schema_id = self.subjects[subject][version - 1]
        return {"subject": subject, "version": version, "id": schema_id, **self.schemas[schema_id - 1]}


class FakeRegistry(RegistryContents):
    def __init__(self, *, authorization: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        super().__init__()
        self.authorization = authorization
        self.requests: list[tuple[str, str]] = []
        self.redirect: str | None = None
        registry = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                registry.requests.append((self.command, self.path))
                if self.headers.get("Authorization") != registry.authorization:
                    status, found = 401, {"error_code": 401, "message": "Unauthorized"}
                elif registry.redirect:
                    status, found = 307, {}
                else:
                    status, found = registry.respond(self.path, json.loads(sent) if sent else None)
                body = json.dumps(found).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                if registry.redirect:
                    self.send_header("Location", registry.redirect + self.path)
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_GET  # noqa: N815

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> FakeRegistry:
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


class ContextRegistry(FakeRegistry):
    """A read-only registry with the contexts `.` and `.shop`. Like Confluent's, it looks for a plain subject in both."""

    def __init__(self, *, reports_subject: bool) -> None:
        super().__init__()
        self._reports_subject = reports_subject
        self._versions: dict[str, dict[str, Any]] = {}
        self.denies_subjects = False

    def add(self, subject: str, schema_id: int, schema: Any, *references: Any) -> None:
        self._versions[subject] = {"id": schema_id, "schema": json.dumps(schema), "references": references}

    def respond(self, target: str, sent: Any) -> tuple[int, Any]:
        path, _, query = target.partition("?")
        resource, *parts = map(unquote, path[1:].split("/"))
        if resource == "contexts":
            return 200, [".", ".shop"]
        subject = parts[0] if resource == "subjects" else parse_qs(query).get("subject", [""])[0]
        if subject and self.denies_subjects:
            return 403, {}
        for name in (subject, f":.shop:{subject}") if subject else self._versions:
            version = self._versions.get(name)
            if version and (resource == "subjects" or version["id"] == int(parts[1])):
                if parts[-1] == "subjects":
                    return 200, [name]
                return 200, version | (
                    {"subject": name} if resource == "subjects" or self._reports_subject else {}
                )
        return 404, {}


def reference(name: str, subject: str) -> dict[str, Any]:
    return {"name": name, "subject": subject, "version": 1}


def framed(schema_id: int, data: bytes) -> bytes:
    return b"\0" + schema_id.to_bytes(4) + data
