"""Reads schemas from a schema registry with Confluent's REST API. It sends only GET requests, and only to the user's URL.

A registry has these concepts:

- Every schema has an *id*, which is stored in each record that uses the schema.
- A *subject*, such as "orders-value", is a name under which the versions of a schema are registered.
- A *reference* is a schema's import of a version of another subject. `Registry` fetches all references with the schema.
- A *context* is a namespace with its own ids and subjects. A prefix of the subject selects one, as in
  `:.shop:orders-value`.

The same id can mean different schemas in different contexts, and a record does not name its context. A lookup by id
therefore also passes the topic's subject, from which the registry determines the context.

The type of an error says how far it applies. `UnavailableError` affects every request, and `ServerError` affects this
request for now. Any other SchemaError is a lasting problem of the requested schema or subject.
"""

import re
import ssl
import time
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote

from strandline_client.schemas.model import AVRO, Schema, SchemaError

MAX_SCHEMA_BYTES: Final = 4 << 20
"""The limit for a response, and for a schema together with its references."""
MAX_REFERENCES: Final = 100
"""The limit for the direct and indirect references of one schema. Each costs a request."""
MAX_VERSIONS: Final = 1_000
"""How many of a subject's latest versions `Registry.versions` fetches."""
TIMEOUT_S: Final = 15.0
"""The timeout for a schema together with its references."""
_CONTEXT: Final = re.compile(r":\.[^:]*:")
"""Matches the prefix of a subject that names its context."""
_CREDENTIALS_HINT: Final = "check basic.auth.user.info in the file of --schema-registry-properties"


class UnavailableError(SchemaError):
    """The registry cannot be used now, whichever schema is requested."""


class ServerError(SchemaError):
    """The registry failed to process a request, which may succeed later."""


class _RejectedError(SchemaError):
    """The registry lacks a resource, denies access to it, or does not support the request."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Registry:
    """A client for one schema registry. It caches nothing, and its methods block and raise SchemaError.

    Each request runs its own event loop, so the calling thread must not have a running one. In the private methods,
    `what` names the requested resource for error messages, and `deadline` is a value of `time.monotonic`.
    """

    def __init__(self, url: str, authorization: str | None = None, tls: ssl.SSLContext | None = None) -> None:
        self.url = url
        self._tls = tls
        self._headers = {
            "Accept": "application/vnd.schemaregistry.v1+json, application/json",
            "Accept-Encoding": "identity",
        }
        if authorization:
            self._headers["Authorization"] = authorization

    def check(self) -> None:
        """Raise UnavailableError if the address, the certificate or the password is wrong."""
        try:
            self._get_schema("/schemas/ids/1", "schema 1", time.monotonic() + TIMEOUT_S)
        except UnavailableError:
            raise
        except SchemaError:
            pass  # The schema need not exist, and the user need not have access to it.

    def is_empty(self) -> bool:
        """Return whether the URL serves no subject at all, not even a soft-deleted one.

        A registry that denies access to the list does not count as empty.
        """
        try:
            return not self._get_json("/subjects?deleted=true", "subjects", time.monotonic() + TIMEOUT_S)
        except _RejectedError as error:
            return error.status == 404
        except UnavailableError, ServerError:
            raise
        except SchemaError:
            return False  # The list exceeds the limit for a response.

    def by_id(self, schema_id: int, subject: str = "") -> Schema:
        """Return the schema with this id, including its references.

        The id is looked up in the context in which `subject` has it. If `subject` is empty, or has no such schema, the
        default context is used.
        """
        deadline = time.monotonic() + TIMEOUT_S
        path = f"/schemas/ids/{schema_id}"
        what = f"schema {schema_id}"
        if not subject:
            return self._with_references(schema_id, self._get_schema(path, what, deadline), deadline)
        query = f"?subject={_quoted(subject)}"
        try:
            response = self._get_schema(path + query, what, deadline)
        except _RejectedError as error:
            if error.status == 403:
                # The registry denies access to the subject, so its context is unknown. If there are several contexts, the
                # id may mean another schema in the default one, and an error is better than wrongly decoded records.
                contexts = self._get_optional_list("/contexts", "contexts", deadline)
                if len(contexts) > 1:
                    raise
            # The records of a topic need not use the topic's subject.
            return self._with_references(schema_id, self._get_schema(path, what, deadline), deadline)
        if response.get("references") and not response.get("subject"):
            # Older registries do not report the context in which they found the id, and the references need it.
            subjects = self._get_optional_list(
                f"{path}/subjects{query}&deleted=true", f"the subjects of {what}", deadline
            )
            response["subject"] = subjects[0] if subjects else subject
        return self._with_references(schema_id, response, deadline)

    def by_subject(self, subject: str, version: int | None) -> tuple[Schema, set[str]]:
        """Return a version of a subject (the latest if `version` is None), and the types of its enabled rules.

        A *rule* is a step that Confluent's serializers run on each record, such as "ENCRYPT". This package runs none,
        so the caller must decide whether it may write records without them.
        """
        deadline = time.monotonic() + TIMEOUT_S
        response = self._get_version(subject, version, deadline)
        try:
            rules = _enabled_rule_types(response)
        except AttributeError, TypeError:
            raise SchemaError(f"the registry returned invalid rules for subject {subject}") from None
        if type(response.get("id")) is not int or not 0 < response["id"] < 1 << 31:
            raise SchemaError(f"the registry returned no schema id for subject {subject}")
        return self._with_references(response["id"], response, deadline), rules

    def versions(self, subject: str) -> list[Schema]:
        """Return a subject's latest `MAX_VERSIONS` versions from old to new, including soft-deleted ones.

        The list is empty if the registry lacks the subject or denies access to it.
        """
        path = f"/subjects/{_quoted(subject)}/versions?deleted=true"
        names = self._get_optional_list(path, f"subject {subject}", time.monotonic() + TIMEOUT_S)
        versions = sorted(int(name) for name in names if name.isdecimal())
        schemas = []
        for version in versions[-MAX_VERSIONS:]:
            deadline = time.monotonic() + TIMEOUT_S
            try:
                response = self._get_version(subject, version, deadline, "?deleted=true")
                if type(response.get("id")) is int:
                    schemas.append(self._with_references(response["id"], response, deadline))
            except UnavailableError, ServerError:
                raise
            except SchemaError:
                continue  # If a record has this version, the lookup of its id reports the reason.
        return schemas

    def _get_version(
        self, subject: str, version: int | None, deadline: float, query: str = ""
    ) -> dict[str, Any]:
        """Return the response for a version of a subject, or for its latest version if `version` is None."""
        # In a URL, an empty name, "." or ".." would select another resource.
        if not subject.strip("."):
            raise SchemaError(f"{subject!r} is not the name of a subject")
        path = f"/subjects/{_quoted(subject)}/versions/{version or 'latest'}{query}"
        what = f"version {version} of subject {subject}" if version else f"subject {subject}"
        response = self._get_schema(path, what, deadline)
        # `_references` takes the context from the response's subject. If the caller named a context, that one applies.
        # Otherwise the registry may have found the subject in any context, and the name that it reports is kept.
        return response | {"subject": subject} if _CONTEXT.match(subject) else response

    def _with_references(self, schema_id: int, root: Mapping[str, Any], deadline: float) -> Schema:
        """Fetch the direct and indirect references of the response `root`, and return the complete schema."""
        texts: dict[str, str] = {}
        seen: set[str] = set()
        size = len(root["schema"])

        def visit(schema: Mapping[str, Any]) -> None:
            nonlocal size
            for name, subject, version in _references(schema_id, schema):
                if name in seen:
                    continue
                seen.add(name)
                if len(seen) > MAX_REFERENCES:
                    raise SchemaError(f"schema {schema_id} has more than {MAX_REFERENCES} references")
                # Old records still need a version that was soft-deleted.
                response = self._get_version(
                    subject, version if version > 0 else None, deadline, "?deleted=true"
                )
                size += len(response["schema"])
                if size > MAX_SCHEMA_BYTES:
                    raise SchemaError(f"schema {schema_id} is larger than {MAX_SCHEMA_BYTES >> 20} MiB")
                # A reference is added after its own references, which is the order in which they must be parsed.
                visit(response)
                texts[name] = response["schema"]

        visit(root)
        return Schema(schema_id, str(root.get("schemaType") or AVRO), root["schema"], tuple(texts.items()))

    def _get_schema(self, path: str, what: str, deadline: float) -> dict[str, Any]:
        """Return a response that has the text of a schema."""
        response = self._get_json(path, what, deadline)
        if not isinstance(response, dict) or not isinstance(response.get("schema"), str):
            raise UnavailableError(f"{self.url} does not respond like a schema registry; check the URL")
        return response

    def _get_optional_list(self, path: str, what: str, deadline: float) -> list[str]:
        """Return a list that not every registry offers. It is empty if the registry rejects the request."""
        try:
            names = self._get_json(path, what, deadline)
        except _RejectedError:
            return []
        return [str(name) for name in names] if isinstance(names, list) else []

    def _get_json(self, path: str, what: str, deadline: float) -> Any:
        """Return the parsed body of a successful response, or None if it is not JSON.

        This is the one place that turns an HTTP status into a type of error.
        """
        import asyncio

        import orjson

        timeout_s = max(deadline - time.monotonic(), 0.001)
        status, body = asyncio.run(self._request(path, timeout_s))
        if status == 401:
            raise UnavailableError(f"{self.url} requires a valid user name and password; {_CREDENTIALS_HINT}")
        if 300 <= status < 400:
            raise UnavailableError(
                f"{self.url} responds with a redirect, which is not followed; give the registry's final URL"
            )
        if status == 403:
            raise _RejectedError(status, f"the registry denies access to {what}; {_CREDENTIALS_HINT}")
        if status == 404:
            raise _RejectedError(status, f"the registry has no {what}")
        if status != 200:
            message = f"the registry responded with status {status} for {what}"
            # These mean that this registry does not understand or support the request, so a retry would not help.
            if status in (400, 405, 422, 501):
                raise _RejectedError(status, message)
            raise ServerError(message)
        if len(body) > MAX_SCHEMA_BYTES:
            raise SchemaError(f"{what} is larger than {MAX_SCHEMA_BYTES >> 20} MiB")
        try:
            return orjson.loads(body)
        except ValueError:
            return None

    async def _request(self, path: str, timeout_s: float) -> tuple[int, bytearray]:
        """Send one GET request, and return the status and the body. Raises UnavailableError if there is no response.

        Reading stops once the body exceeds `MAX_SCHEMA_BYTES`, so the caller must check its length.
        """
        import asyncio

        import aiohttp
        from yarl import URL

        # The path is quoted already, and must not be normalized.
        encoded_base = str(URL(self.url)).rstrip("/")
        url = URL(encoded_base + path, encoded=True)
        body = bytearray()
        try:
            async with (
                asyncio.timeout(timeout_s),
                aiohttp.ClientSession(headers=self._headers, auto_decompress=False) as session,
                session.get(url, allow_redirects=False, ssl=self._tls or True) as response,
            ):
                while len(body) <= MAX_SCHEMA_BYTES:
                    piece = await response.content.readany()
                    if not piece:
                        break
                    body += piece
                return response.status, body
        except aiohttp.ClientConnectorCertificateError as error:
            reason = getattr(error.certificate_error, "verify_message", error.certificate_error)
            raise UnavailableError(
                f"the certificate of {self.url} is not trusted ({reason}); set ssl.ca.location in the file of "
                "--schema-registry-properties"
            ) from None
        except TimeoutError:
            raise UnavailableError(f"no response from {self.url} within {TIMEOUT_S:.0f} s") from None
        except (aiohttp.ClientError, OSError) as error:
            # The full text of some errors includes the request's headers, and so the password. It must not be shown.
            reason = getattr(error, "strerror", None) or type(error).__name__
            raise UnavailableError(
                f"no response from {self.url} ({reason}); check the URL, and whether it needs https or a client certificate"
            ) from None


def _quoted(subject: str) -> str:
    return quote(subject, safe="", errors="replace")


def _enabled_rule_types(response: Mapping[str, Any]) -> set[str]:
    """Return the types of a version's rules for writing. Raises AttributeError or TypeError for malformed rules."""
    rule_set = response.get("ruleSet") or {}
    rule_types: set[str] = set()
    for kind in ("domainRules", "encodingRules"):
        rules = rule_set.get(kind) or ()
        rule_types.update(str(rule.get("type")) for rule in rules if not rule.get("disabled"))
    return rule_types


def _references(schema_id: int, schema: Mapping[str, Any]) -> list[tuple[str, str, int]]:
    """Return the name, subject and version of each direct reference in the registry's response `schema`.

    A referenced subject without a context prefix is in the same context as `schema`, so it gets that prefix.
    """
    context = _CONTEXT.match(str(schema.get("subject")))

    def qualified(subject: str) -> str:
        return context[0] + subject if context and not _CONTEXT.match(subject) else subject

    try:
        return [
            (str(reference["name"]), qualified(str(reference["subject"])), int(reference["version"]))
            for reference in schema.get("references") or ()
        ]
    except KeyError, TypeError, ValueError:
        raise SchemaError(f"the registry returned invalid references for schema {schema_id}") from None
