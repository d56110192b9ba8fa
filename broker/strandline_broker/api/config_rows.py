"""The rows of a DescribeConfigs response: one result for each resource, with one row for each of its entries."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.config_entries import ConfigEntry
from strandline_broker.api.context import Request
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import EncodedRow

type Row = dict[str, Any]
type Response = Mapping[str, Any] | Awaitable[Mapping[str, Any]]


def describe_each(request: Request, resources: Collection[Any], describe: Callable[[Any], Row]) -> Response:
    """Return the response with the result of `describe` for each resource, within the limit on a response's size."""
    return encode_limited_rows(
        request,
        "results",
        resources,
        describe=describe,
        error_row=error_row,
        build_response=lambda rows: {"results": rows},
    )


def result_row(resource: Any, configs: Sequence[Row | EncodedRow]) -> Row:
    """Return the result for a resource that could be described."""
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
        "configs": configs,
    }


def error_row(resource: Any, error: KafkaError) -> Row:
    """Return the result for a resource that could not be described."""
    return result_row(resource, []) | {"error_code": error.code, "error_message": error.message or None}


def entry_row(request: Request, entry: ConfigEntry) -> Row:
    """Return the row of an entry, with its synonyms and its documentation if the request includes them."""
    synonyms = entry.synonyms if request.body.include_synonyms else ()
    includes_documentation = getattr(request.body, "include_documentation", False)
    return {
        "name": entry.name,
        "value": entry.value,
        "read_only": entry.read_only,
        "config_source": entry.source,
        "is_sensitive": False,
        "synonyms": [
            {"name": synonym.name, "value": synonym.value, "source": synonym.source} for synonym in synonyms
        ],
        "config_type": entry.type,
        "documentation": entry.documentation if includes_documentation else None,
    }
